//! `clusterctl container create`: a document from flags. The agent adds the disks and the NIC.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::path::PathBuf;

use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser};
use proto::documents::{ContainerKind, RestartPolicy, ShareSpec};
use proto::v1::container_images_client::ContainerImagesClient;
use proto::v1::vms_client::VmsClient;
use proto::{ByteSize, TimeSpan, v1};
use toml_edit::{Array, ArrayOfTables, DocumentMut, Item, Table, value};

use super::values;
use crate::commands::image::parse_sha256;
use crate::commands::vm::create::{blame_start, print_created};
use crate::commands::vm::{cloud_init, from_image};
use crate::connect::Session;
use crate::failure::{Exit, Failure};
use crate::{output, transfer};

const STORAGE: &str = "Storage";
const NETWORK: &str = "Network and login";
const PROCESS: &str = "Process";

#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("source").args(["rootfs", "oci"]).required(true)))]
pub(crate) struct Args {
    /// Name of the container
    name: proto::Name,
    /// System template: a name from `clusterctl container templates`, a URL, POOL/NAME, or a tar
    /// archive (`-` for standard input)
    #[arg(long, value_name = "FILE|URL|NAME", value_parser = NonEmptyStringValueParser::new())]
    rootfs: Option<String>,
    /// OCI image, such as nginx:1.27 or registry.example.org/app@sha256:HEX
    #[arg(long, value_name = "REF", value_parser = NonEmptyStringValueParser::new())]
    oci: Option<String>,
    /// Expected SHA-256 of the file or download of --rootfs
    #[arg(long, value_name = "HEX", conflicts_with = "oci", value_parser = parse_sha256)]
    sha256: Option<String>,
    /// Number of vCPUs
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    cpus: u32,
    /// Memory, such as 2G. It is reserved on the node, as for a VM
    #[arg(long, value_name = "SIZE", default_value = "512MiB", value_parser = ByteSize::from_input)]
    memory: ByteSize,
    /// Node to create the container on [default: the least loaded node]
    #[arg(long)]
    node: Option<String>,
    /// Restart the container on another node if its node fails
    #[arg(long)]
    ha: bool,
    /// Tag for the container; can be repeated
    #[arg(long, value_delimiter = ',')]
    tag: Vec<String>,
    /// Notes about the container
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Numeric ID [default: the lowest free one]
    #[arg(long, value_name = "ID")]
    vmid: Option<u32>,
    /// Start the container after creating it
    #[arg(long)]
    start: bool,
    /// Validate the request and print the document, without changing anything
    #[arg(long)]
    dry_run: bool,

    /// Size of the root disk, such as 20G [default: 8GiB]
    #[arg(long, value_name = "SIZE", value_parser = ByteSize::from_input, help_heading = STORAGE)]
    disk: Option<ByteSize>,
    /// Mount a disk of its own at PATH; can be repeated. SIZE defaults to 8GiB, also for the
    /// image's other volumes
    #[arg(long, value_name = "PATH[=SIZE]", value_parser = values::volume, help_heading = STORAGE)]
    volume: Vec<(String, ByteSize)>,
    /// Mount a directory of the node at PATH; can be repeated. It rules out live migration, and
    /// without `:ro` also HA
    #[arg(long, value_name = "MAPPING:PATH[:ro]", value_parser = values::share, help_heading = STORAGE)]
    share: Vec<ShareSpec>,
    /// Pool for the disks [default: the only shared pool, else the only pool]
    #[arg(long, help_heading = STORAGE)]
    pool: Option<String>,
    /// Limit for the size of the template or the image when unpacked [default: the size of the disks]
    #[arg(long, value_name = "SIZE", value_parser = ByteSize::from_input, help_heading = STORAGE)]
    max_size: Option<ByteSize>,

    /// Network of the container's NIC. `default` is created as an overlay with NAT if it does not
    /// exist [default: the only network, else the one named `default`]
    #[arg(long, help_heading = NETWORK)]
    network: Option<String>,
    /// Create the container without a NIC
    #[arg(long, conflicts_with_all = ["network", "vlan", "address"], help_heading = NETWORK)]
    no_network: bool,
    /// VLAN of the NIC
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u32).range(1..=4094), help_heading = NETWORK)]
    vlan: Option<u32>,
    /// Host name [default: the container's name]
    #[arg(long, value_name = "NAME", help_heading = NETWORK)]
    hostname: Option<String>,
    /// IP address as ADDRESS/PREFIX, or dhcp or auto (SLAAC); can be repeated [default: dhcp]
    #[arg(long, visible_alias = "ip", help_heading = NETWORK)]
    address: Vec<String>,
    /// Default gateway; give one for each IP version
    #[arg(long, value_name = "ADDRESS", requires = "address", help_heading = NETWORK)]
    gateway: Vec<IpAddr>,
    /// DNS server; can be repeated
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',', help_heading = NETWORK)]
    dns: Vec<IpAddr>,
    /// DNS search domain; can be repeated
    #[arg(long, value_name = "DOMAIN", value_delimiter = ',', help_heading = NETWORK)]
    search: Vec<String>,
    /// File with SSH public keys for root; can be repeated
    #[arg(long, value_name = "FILE", help_heading = NETWORK)]
    ssh_key: Vec<PathBuf>,
    /// File with root's password, or `-` for standard input. Only a hash is stored
    #[arg(long, value_name = "FILE", help_heading = NETWORK)]
    password_file: Option<PathBuf>,
    /// Prompt for root's password
    #[arg(long, conflicts_with = "password_file", help_heading = NETWORK)]
    ask_password: bool,

    /// Environment variable; can be repeated. NAME alone takes your own value. Whoever can read the
    /// container's document can read the value
    #[arg(short, long, value_name = "NAME[=VALUE]", value_parser = values::variable, help_heading = PROCESS)]
    env: Vec<(String, String)>,
    /// File with a NAME=VALUE on each line; can be repeated. --env overrides it
    #[arg(long, value_name = "FILE", help_heading = PROCESS)]
    env_file: Vec<PathBuf>,
    /// Program that replaces the image's entry point and command; empty for none
    #[arg(long, value_name = "PROGRAM", help_heading = PROCESS)]
    entrypoint: Option<String>,
    /// User of the application, as names or numbers [default: the image's]
    #[arg(short, long, value_name = "USER[:GROUP]", help_heading = PROCESS)]
    user: Option<String>,
    /// Working directory of the application [default: the image's]
    #[arg(short, long, value_name = "PATH", help_heading = PROCESS)]
    workdir: Option<String>,
    /// When to start the application again after it has ended [default: always]
    #[arg(long, value_name = "POLICY", value_parser = PossibleValuesParser::new(RestartPolicy::WORDS), help_heading = PROCESS)]
    restart: Option<String>,
    /// Signal that a shutdown sends, such as SIGQUIT [default: the image's, or the one that the
    /// system's init expects]
    #[arg(long, value_name = "SIGNAL", help_heading = PROCESS)]
    stop_signal: Option<String>,
    /// Time between the stop signal and SIGKILL [default: 50s]
    #[arg(long, value_name = "TIME", help_heading = PROCESS)]
    stop_timeout: Option<TimeSpan>,
    /// Command that replaces the image's, or a system's /sbin/init
    #[arg(last = true)]
    command: Vec<String>,
}

pub(super) async fn run(session: &Session, args: Args) -> Result<(), Failure> {
    let header = args.header()?;
    let file = header.rootfs.as_ref().map(|source| source.file.clone()).unwrap_or_default();
    let locate = |wanted: &str| match &args.rootfs {
        Some(path) if !file.is_empty() && wanted == file => Ok(PathBuf::from(path)),
        _ => Err("it was not given on the command line".to_owned()),
    };
    let first = v1::ContainerCreateRequest { header: Some(header), piece: None };
    let (exchange, requests) = transfer::exchange(first, |piece| v1::ContainerCreateRequest {
        header: None,
        piece: Some(piece),
    });
    let what = format!("create container {}", args.name);
    let mut client = ContainerImagesClient::new(session.channel.clone());
    let exchange = exchange.printing_steps();
    let answer = exchange.run(&what, client.create(requests), |it| it.event.take(), locate).await;
    let made = answer.map_err(blame_start)?.created.unwrap_or_default();
    if !args.dry_run {
        let mut client = VmsClient::new(session.channel.clone());
        return print_created(session, &mut client, made, false).await;
    }
    for warning in &made.warnings {
        eprintln!("warning: {warning}");
    }
    output::print(session.global.output, &made, |made| {
        made.vm.as_ref().map(|vm| vm.document.clone()).unwrap_or_default()
    })
}

impl Args {
    /// Reads the files that the flags name, and prompts for the password.
    fn header(&self) -> Result<v1::ContainerCreateHeader, Failure> {
        let refused = |why: String| {
            Failure::new(Exit::Usage, format!("cannot create container {}", self.name)).why(why)
        };
        let files = self.ssh_key.iter().chain(&self.password_file).chain(&self.env_file);
        let from_stdin = files.filter(|file| file.as_os_str() == "-").count();
        if from_stdin + usize::from(self.rootfs.as_deref() == Some("-")) > 1 {
            return Err(refused("only one option can read standard input".to_owned()));
        }
        let mut volumes = HashMap::new();
        for (path, size) in &self.volume {
            if volumes.insert(path.clone(), size.0).is_some() {
                return Err(refused(format!("--volume names {path} twice")));
            }
        }
        let sha256 = self.sha256.clone().unwrap_or_default();
        let rootfs = self.rootfs.as_deref().map(|text| template(text, sha256));
        Ok(v1::ContainerCreateHeader {
            rootfs: rootfs.transpose()?,
            oci: self.oci.clone().unwrap_or_default(),
            document: self.document()?,
            disk_bytes: self.disk.map(|size| size.0),
            volumes,
            pool: self.pool.clone().unwrap_or_default(),
            network: self.no_network.then(String::new).or_else(|| self.network.clone()),
            vlan: self.vlan,
            node: self.node.clone().unwrap_or_default(),
            start: self.start,
            dry_run: self.dry_run,
            max_bytes: self.max_size.map(|size| size.0),
            detach: false,
        })
    }

    fn document(&self) -> Result<String, Failure> {
        let mut document = DocumentMut::new();
        document["name"] = value(self.name.to_string());
        if let Some(vmid) = self.vmid {
            document["vmid"] = value(i64::from(vmid));
        }
        if let Some(description) = &self.description {
            document["description"] = value(description);
        }
        if !self.tag.is_empty() {
            document["tags"] = words(&self.tag);
        }
        document["cpus"] = value(i64::from(self.cpus));
        document["memory"] = value(self.memory.to_string());
        document["container"] = Item::Table(self.container()?);
        if !self.share.is_empty() {
            let shares: ArrayOfTables = self.share.iter().map(share_table).collect();
            document["shares"] = Item::ArrayOfTables(shares);
        }
        if self.ha {
            document["ha"] = Item::Table([("enabled", true)].into_iter().collect());
        }
        Ok(document.to_string())
    }

    fn container(&self) -> Result<Table, Failure> {
        let mut env = BTreeMap::new();
        for file in &self.env_file {
            env.extend(values::variables_in(file)?);
        }
        env.extend(self.env.iter().cloned());
        // `[container]` has these keys in common with `[cloud_init]`.
        let login = cloud_init::Flags {
            ssh_key: self.ssh_key.clone(),
            password_file: self.password_file.clone(),
            ask_password: self.ask_password,
            hostname: self.hostname.clone(),
            address: self.address.clone(),
            gateway: self.gateway.clone(),
            dns: self.dns.clone(),
            search: self.search.clone(),
            ..cloud_init::Flags::default()
        };
        let kind =
            if self.oci.is_some() { ContainerKind::Application } else { ContainerKind::System };
        let mut table = Table::new();
        table["kind"] = value(kind.word());
        for (key, given) in login.keys()? {
            table[key] = value(given);
        }
        if let Some(program) = &self.entrypoint {
            table["entrypoint"] = words(Some(program).filter(|it| !it.is_empty()));
        }
        if !self.command.is_empty() {
            table["command"] = words(&self.command);
        }
        for (key, given) in [
            ("user", self.user.clone()),
            ("workdir", self.workdir.clone()),
            ("restart", self.restart.clone()),
            ("stop_signal", self.stop_signal.clone()),
            ("stop_timeout", self.stop_timeout.map(|time| time.to_string())),
        ] {
            if let Some(given) = given {
                table[key] = value(given);
            }
        }
        if !env.is_empty() {
            table["env"] = Item::Table(env.into_iter().collect());
        }
        Ok(table)
    }
}

/// The source that `--rootfs` names.
fn template(text: &str, sha256: String) -> Result<v1::ImageSource, Failure> {
    from_image::source_of(text, "", sha256).map_err(|failure| match text.split_once(":vztmpl/") {
        Some((_, name)) => failure.remedy(format!(
            "for a template in a pool, write POOL/{name}; otherwise give a file of this machine, \
             or a name from `clusterctl container templates`"
        )),
        None => failure,
    })
}

fn words<'a>(words: impl IntoIterator<Item = &'a String>) -> Item {
    value(words.into_iter().map(String::as_str).collect::<Array>())
}

fn share_table(share: &ShareSpec) -> Table {
    let mut table = Table::new();
    table["mapping"] = value(share.mapping.to_string());
    table["mount"] = value(share.mount.clone().unwrap_or_default());
    if share.readonly {
        table["readonly"] = value(true);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::super::{Command, parse};
    use super::*;

    fn header(line: &str) -> Result<v1::ContainerCreateHeader, Failure> {
        let Command::Create(args) = parse(line).unwrap() else { panic!("{line}") };
        args.header()
    }

    #[test]
    fn flags_become_a_document() {
        let header = header(
            "create db --oci postgres:17 --ip 192.0.2.2/24 --gateway 192.0.2.1 -e A=1 -e A=2,3 \
             --entrypoint= --volume /data=1G --share www:/srv:ro --stop-timeout 2min --ha -- run -x",
        )
        .unwrap();
        assert_eq!(header.volumes, HashMap::from([("/data".to_owned(), 1 << 30)]));
        let spec: proto::VmSpec = toml::from_str(&header.document).unwrap();
        assert_eq!(spec.memory, ByteSize(512 << 20));
        assert!(spec.ha.enabled && spec.shares[0].readonly);
        let container = spec.container.unwrap();
        assert_eq!(container.kind, ContainerKind::Application);
        assert_eq!(container.entrypoint, Some(Vec::new()));
        assert_eq!(container.command.unwrap(), ["run", "-x"]);
        assert_eq!((container.env["A"].as_str(), container.addresses.len()), ("2,3", 1));
        assert_eq!(container.stop_timeout.unwrap().as_ms(), 120_000);
    }

    #[test]
    fn a_template_makes_a_system() {
        let header = header("create a --rootfs debian-13 --no-network").unwrap();
        assert_eq!(header.rootfs.unwrap().reference, "debian-13");
        assert_eq!(header.network.as_deref(), Some(""));
        assert!(header.document.contains("kind = \"system\""), "{}", header.document);
    }

    #[test]
    fn a_proxmox_volume_gets_a_remedy() {
        let refusal = header("create a --rootfs local:vztmpl/a.tar.zst").unwrap_err().to_string();
        assert!(refusal.contains("POOL/a.tar.zst"), "{refusal}");
    }

    #[test]
    fn contradictions_are_refused() {
        let sha256 = format!("create a --oci b --sha256 {}", "0".repeat(64));
        for line in ["create a", "create a --oci b --rootfs c", "create a --oci=", &sha256] {
            assert!(parse(line).is_err(), "{line}");
        }
        for line in
            ["create a --oci b --volume /d --volume /d/=1G", "create a --rootfs - --env-file -"]
        {
            assert_eq!(header(line).unwrap_err().exit, Exit::Usage, "{line}");
        }
    }
}
