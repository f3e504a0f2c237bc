use proto::v1::Network;
use proto::{ByteSize, ContainerKind, ContainerSpec, VmSpec};

use super::{Context, Params, create, settings};

const NATIVE: &str = "name = 'db'\nmemory = '1GiB'\nnics = [{ network = 'lan', mac = '02:00:00:00:00:01' }]\n\
    disks = [{ image = 'p/root', size = '8GiB', mount = '/' }, { image = 'p/data', size = '1GiB', mount = '/data' }]\n\
    [container]\nkind = 'system'\n";

fn context() -> Context {
    let lan = Network { name: "lan".to_owned(), bridge: "vmbr0".to_owned(), ..Network::default() };
    Context { networks: vec![lan], ..Context::default() }
}

/// Returns the warnings or the error.
fn apply(spec: &mut VmSpec, deleted: &[&str], given: &[(&str, &str)]) -> Result<String, String> {
    let deleted: Vec<String> = deleted.iter().map(|key| (*key).to_owned()).collect();
    let params =
        Params(given.iter().map(|(key, it)| ((*key).to_owned(), (*it).to_owned())).collect());
    let applied = settings::apply(spec, &deleted, &params, &context());
    applied.map(|warnings| warnings.join("\n")).map_err(|error| error.message)
}

fn native() -> VmSpec {
    VmSpec::parse(NATIVE).unwrap().get().clone()
}

#[test]
fn a_new_container_reads_back_what_was_sent() {
    let empty = VmSpec::new("web".parse().unwrap(), ByteSize(512 << 20));
    let container = Some(ContainerSpec::new(ContainerKind::System));
    let mut spec = VmSpec { container, ..empty.clone() };
    let net0 = "name=veth0,bridge=vmbr0,gw=192.0.2.1,hwaddr=02:00:00:00:00:0A,ip=192.0.2.5/24,ip6=manual,type=veth";
    let texts = [("hostname", "Web.example.com"), ("net0", net0), ("nameserver", "192.0.2.53")];
    let more =
        [("swap", "512"), ("cores", ""), ("mp3", "p:0.5,mp=/srv,backup=0"), ("password", "secret")];
    let warnings = apply(&mut spec, &[], &[&texts[..], &more[..]].concat()).unwrap();
    assert!(
        warnings.contains("`swap` has no effect") && warnings.contains("sees eth0"),
        "{warnings}"
    );

    let spec: VmSpec = toml::from_str(&create::document(&empty, &spec).unwrap()).unwrap();
    let (shown, own) = (settings::show(&spec, &context()), spec.container.unwrap());
    for (key, value) in texts {
        assert_eq!(shown[key], value);
    }
    assert_eq!((shown["swap"].as_u64(), shown.get("cores")), (Some(512), None));
    assert!(shown["mp3"].as_str().unwrap().ends_with(".raw,mp=/srv,backup=0,size=512M"));
    assert_eq!(own.addresses[0].gateway.as_deref(), Some("192.0.2.1"));
    assert!(own.password_hash.unwrap().starts_with("$6$") && !own.own_network);
    assert!(spec.cloud_init.is_none() && spec.cdroms.is_empty());
}

#[test]
fn a_change_leaves_the_other_keys_alone() {
    let mut spec = native();
    apply(&mut spec, &["net5", "mp7", "hookscript"], &[("memory", "256")]).unwrap();
    assert_eq!(spec, VmSpec { memory: ByteSize(256 << 20), ..native() });
    // The first NIC keeps the DHCP that an empty list gave it.
    apply(&mut spec, &[], &[("net1", "name=eth1,bridge=lan,ip=192.0.2.9/24")]).unwrap();
    let addresses = spec.container.clone().unwrap().addresses;
    assert!(
        addresses
            .iter()
            .map(|it| (it.nic, it.address.as_str()))
            .eq([(0, "dhcp"), (1, "192.0.2.9/24")])
    );
    apply(&mut spec, &["net1"], &[("net0", "name=eth0,bridge=lan")]).unwrap();
    assert!(spec.validate().unwrap().container.as_ref().unwrap().own_network);
}

#[test]
fn a_nic_is_named_by_its_position_and_has_no_model() {
    let mut spec = native();
    // The NIC without a slot gets net0, but comes second.
    spec.nics.push(spec.nics[0].clone());
    spec.nics[0].slot = Some("net1".to_owned());
    let shown = settings::show(&spec, &context());
    assert!(shown["net0"].as_str().unwrap().starts_with("name=eth1,"), "{shown:?}");
    for value in ["bridge=lan,model=e1000", "virtio,bridge=lan"] {
        assert!(apply(&mut spec, &[], &[("net0", value)]).unwrap_err().contains("has no model"));
    }
}

#[test]
fn a_container_leaves_its_pool() {
    let mut spec = native();
    apply(&mut spec, &[], &[("pool", "team")]).unwrap();
    assert_eq!(spec.proxmox["pool"], "team");
    apply(&mut spec, &["pool"], &[]).unwrap();
    assert_eq!(spec, native());
}

#[test]
fn a_detached_volume_is_kept_and_the_root_disk_stays() {
    let mut spec = native();
    apply(&mut spec, &["mp0"], &[]).unwrap();
    assert_eq!(
        (spec.disks.len(), &settings::show(&spec, &context())["unused0"]),
        (1, &"p:data".into())
    );
    apply(&mut spec, &[], &[("mp1", "p:data,mp=/srv")]).unwrap();
    let shown = settings::show(&spec, &context());
    assert_eq!(
        (shown["mp1"].as_str(), shown.get("unused0")),
        (Some("p:data,mp=/srv,size=1G"), None)
    );
    for (key, value) in [
        ("rootfs", "p:8"),
        ("rootfs", ""),
        ("mp2", "/mnt,mp=/mnt"),
        ("mp2", "p:1"),
        ("dev0", "/dev/a"),
    ] {
        assert!(
            apply(&mut native(), &[], &[(key, value)]).unwrap_err().starts_with(key),
            "{value}"
        );
    }
}

#[test]
fn a_host_name_that_is_taken_or_a_number_still_gives_a_name() {
    let names =
        |hostname| create::names(hostname, 105).iter().map(ToString::to_string).collect::<Vec<_>>();
    assert_eq!(names(Some("Web.example.com")), ["web", "web-105", "ct-105"]);
    assert_eq!([names(Some("200")), names(None)], [["ct-105"], ["ct-105"]]);
}
