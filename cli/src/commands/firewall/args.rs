//! The commands and options of `clusterctl firewall`, and the requests that they stand for.

use clap::builder::{PossibleValue, PossibleValuesParser as Words};
use clap::{Args, Subcommand};
use proto::documents::{FirewallAction, FirewallDirection, FirewallProtocol};
use proto::v1;

const DEFAULTS: [&str; 4] = ["accept", "drop", "reject", "inherit"];

/// The words, with `allow` for `accept` and `deny` for `drop`.
fn with_aliases<T: Into<PossibleValue>>(words: impl IntoIterator<Item = T>) -> Words {
    Words::new(words.into_iter().map(|word| {
        let value: PossibleValue = word.into();
        let alias = match value.get_name() {
            "accept" => Some("allow"),
            "drop" => Some("deny"),
            _ => None,
        };
        value.aliases(alias)
    }))
}

/// An action as the API writes it.
fn action_word(typed: &str) -> String {
    let word = typed.to_ascii_lowercase();
    match word.as_str() {
        "allow" => "accept".to_owned(),
        "deny" => "drop".to_owned(),
        _ => word,
    }
}

fn port_or_range(text: &str) -> Result<String, &'static str> {
    if text.contains(char::is_alphabetic) {
        return Err("write a number or a range, such as 22 or 8000-8099, not a service's name");
    }
    Ok(text.to_owned())
}

fn one_port(text: &str) -> Result<u16, &'static str> {
    text.parse().map_err(|_| "write one number from 1 to 65535, such as 22")
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show rules with their counters, defaults, groups and address sets
    ///
    /// With --vm or --node, shows the cluster's rules too, in the order in which they are matched.
    #[command(visible_aliases = ["list", "ls"], after_help = "Examples:
  clusterctl firewall show
  clusterctl firewall show --vm web")]
    Show(Scope),
    /// Add a rule
    ///
    /// The first rule that matches a new connection decides. Replies always pass. A change of node
    /// rules is rolled back unless you run `clusterctl firewall confirm`.
    #[command(after_help = "Examples:
  clusterctl firewall add --vm web in accept --protocol tcp --port 80,443
  clusterctl firewall add --tag db in accept --protocol tcp --port 5432 --source tag:web
  clusterctl firewall add --all-nodes in accept --protocol tcp --port 22,8006 --source set:office
  clusterctl firewall add --group ping in accept --protocol icmp")]
    Add(Box<Rule>),
    /// Add a rule that matches the rules of a group
    #[command(after_help = "Examples:
  clusterctl firewall include ping --vm web
  clusterctl firewall include ping --tag prod")]
    Include {
        /// Name of the group
        #[arg(value_name = "GROUP")]
        name: String,
        #[command(flatten)]
        placement: Placement,
    },
    /// Remove a rule
    #[command(
        visible_aliases = ["rm", "delete"],
        after_help = "Examples:\n  clusterctl firewall remove --vm web 2"
    )]
    Remove {
        /// Position of the rule, as `clusterctl firewall show` lists it
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        position: u32,
        /// Refuse unless the rule's document has this revision
        #[arg(long)]
        revision: Option<u64>,
        #[command(flatten)]
        scope: Scope,
    },
    /// Set the action for connections that no rule matches
    #[command(after_help = "Examples:
  clusterctl firewall policy --vm web --in drop
  clusterctl firewall policy --all-nodes --in drop
  clusterctl firewall policy --vm web --in inherit")]
    Policy(Policy),
    /// Manage address sets, which rules use as set:NAME
    #[command(subcommand)]
    AddressSet(SetCommand),
    /// Manage groups of rules. `clusterctl firewall add --group` creates one
    #[command(subcommand)]
    Group(GroupCommand),
    /// Show whether a new connection would pass, and by which rule
    #[command(after_help = "Examples:
  clusterctl firewall explain --vm web in --port 22 --source 192.0.2.7
  clusterctl firewall explain --vm web out --protocol udp --port 123 --destination 198.51.100.1
  clusterctl firewall explain --node node1 in --protocol icmp --source 2001:db8::7")]
    Explain(Packet),
    /// Show whether each node has applied the rules, and whether a change awaits confirmation
    #[command(after_help = "Examples:\n  clusterctl firewall status")]
    Status,
    /// Keep the node rules that await confirmation
    ///
    /// Open connections pass any rule. If you work over SSH, log in again before you confirm.
    #[command(after_help = "Examples:\n  clusterctl firewall confirm")]
    Confirm {
        /// Refuse unless the change with this revision is the one that awaits confirmation
        #[arg(long)]
        revision: Option<u64>,
    },
    /// Restore the last confirmed node rules now
    #[command(after_help = "Examples:\n  clusterctl firewall rollback")]
    Rollback {
        /// Refuse unless the change with this revision is the one that awaits confirmation
        #[arg(long)]
        revision: Option<u64>,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum SetCommand {
    /// Create or replace an address set
    #[command(
        after_help = "Examples:\n  clusterctl firewall address-set put office 192.0.2.0/24 2001:db8::/48"
    )]
    Put {
        /// Name of the set
        name: String,
        /// Addresses, subnets and ranges
        #[arg(required = true, value_name = "ADDRESS", value_delimiter = ',')]
        addresses: Vec<String>,
        /// Free-form notes
        #[arg(long, value_name = "TEXT")]
        comment: Option<String>,
    },
    /// Delete an address set that no rule uses
    #[command(
        visible_alias = "rm",
        after_help = "Examples:\n  clusterctl firewall address-set delete office"
    )]
    Delete {
        /// Name of the set
        name: String,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// Delete a group that no rule uses
    #[command(
        visible_alias = "rm",
        after_help = "Examples:\n  clusterctl firewall group delete ping"
    )]
    Delete {
        /// Name of the group
        name: String,
    },
}

#[derive(Debug, Args)]
#[group(id = "scope", multiple = false)]
pub(crate) struct Scope {
    /// The rules of this VM
    #[arg(long)]
    vm: Option<String>,
    /// The rules of this node
    #[arg(long)]
    node: Option<String>,
    /// The cluster's rules for VMs (the default for a change)
    #[arg(long)]
    all_vms: bool,
    /// The cluster's rules for nodes
    #[arg(long)]
    all_nodes: bool,
    /// The rules of this group
    #[arg(long)]
    group: Option<String>,
}

impl Scope {
    /// The scope as the API writes it.
    pub(super) fn given(&self) -> Option<String> {
        let named = [("vm", &self.vm), ("node", &self.node), ("group", &self.group)];
        let named =
            named.iter().find_map(|(kind, name)| Some(format!("{kind}/{}", name.as_deref()?)));
        let all = if self.all_nodes { Some("nodes") } else { self.all_vms.then_some("vms") };
        named.or_else(|| all.map(str::to_owned))
    }

    pub(super) fn or_all_vms(&self) -> String {
        self.given().unwrap_or_else(|| "vms".to_owned())
    }
}

#[derive(Debug, Args)]
pub(crate) struct Placement {
    #[command(flatten)]
    scope: Scope,
    /// Apply the rule only to VMs with one of these tags. Only in the cluster's rules for VMs
    #[arg(long, value_delimiter = ',')]
    tag: Vec<String>,
    /// Apply the rule only to NICs on this network
    #[arg(long)]
    network: Option<String>,
    /// Position of the rule, from 1 [default: last]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    position: Option<u32>,
    /// Store the rule, but do not apply it
    #[arg(long)]
    disabled: bool,
    /// Free-form notes
    #[arg(long, value_name = "TEXT")]
    comment: Option<String>,
}

impl Placement {
    pub(super) fn request(self, rule: v1::FirewallRule) -> v1::AddFirewallRuleRequest {
        v1::AddFirewallRuleRequest {
            scope: self.scope.or_all_vms(),
            position: self.position.unwrap_or(0),
            rule: Some(v1::FirewallRule {
                tags: self.tag,
                network: self.network.unwrap_or_default(),
                disabled: self.disabled,
                comment: self.comment.unwrap_or_default(),
                ..rule
            }),
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct Rule {
    /// Connections to the VM or node, or from it
    #[arg(ignore_case = true, value_parser = Words::new(FirewallDirection::WORDS))]
    direction: String,
    /// What happens to a connection that matches
    #[arg(ignore_case = true, value_parser = with_aliases(FirewallAction::WORDS))]
    action: String,
    /// IP protocol; icmp includes ICMPv6 [default: any]
    #[arg(long, ignore_case = true, value_parser = Words::new(FirewallProtocol::WORDS))]
    protocol: Option<String>,
    /// Destination ports, such as 22,8000-8099
    #[arg(long, value_name = "PORTS", value_delimiter = ',', requires = "protocol", value_parser = port_or_range)]
    port: Vec<String>,
    /// Source ports
    #[arg(long, value_name = "PORTS", value_delimiter = ',', requires = "protocol", value_parser = port_or_range)]
    source_port: Vec<String>,
    /// Source addresses, subnets, ranges, set:NAME, tag:TAG or network:NAME [default: any]
    #[arg(long, value_name = "PEERS", value_delimiter = ',')]
    source: Vec<String>,
    /// Destinations, written like --source [default: any]
    #[arg(long, value_name = "PEERS", value_delimiter = ',')]
    destination: Vec<String>,
    #[command(flatten)]
    placement: Placement,
}

impl Rule {
    pub(super) fn request(self) -> v1::AddFirewallRuleRequest {
        self.placement.request(v1::FirewallRule {
            direction: self.direction.to_ascii_lowercase(),
            action: action_word(&self.action),
            protocol: self.protocol.unwrap_or_default().to_ascii_lowercase(),
            ports: self.port,
            source_ports: self.source_port,
            source: self.source,
            destination: self.destination,
            ..v1::FirewallRule::default()
        })
    }
}

#[derive(Debug, Args)]
pub(crate) struct Policy {
    #[command(flatten)]
    scope: Scope,
    #[command(flatten)]
    settings: Settings,
}

#[derive(Debug, Args)]
#[group(id = "settings", required = true, multiple = true)]
struct Settings {
    /// Action for incoming connections. `inherit` removes the setting
    #[arg(long = "in", value_name = "ACTION", ignore_case = true, value_parser = with_aliases(DEFAULTS))]
    default_in: Option<String>,
    /// Action for outgoing connections. `inherit` removes the setting
    #[arg(long = "out", value_name = "ACTION", ignore_case = true, value_parser = with_aliases(DEFAULTS))]
    default_out: Option<String>,
}

impl Policy {
    pub(super) fn request(self) -> v1::UpdateFirewallRequest {
        let Self { scope, settings } = self;
        v1::UpdateFirewallRequest {
            scope: scope.or_all_vms(),
            default_in: action_word(&settings.default_in.unwrap_or_default()),
            default_out: action_word(&settings.default_out.unwrap_or_default()),
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct Packet {
    /// The VM that receives or sends the packet
    #[arg(long, required_unless_present = "node", conflicts_with = "node")]
    vm: Option<String>,
    /// The node that receives or sends the packet
    #[arg(long)]
    node: Option<String>,
    /// A connection to the VM or node, or from it
    #[arg(default_value = "in", ignore_case = true, value_parser = Words::new(FirewallDirection::WORDS))]
    direction: String,
    /// IP protocol; icmp is an echo request
    #[arg(long, default_value = "tcp", ignore_case = true, value_parser = Words::new(FirewallProtocol::WORDS))]
    protocol: String,
    /// Destination port
    #[arg(long, value_parser = one_port)]
    port: Option<u16>,
    /// Source port [default: 49152]
    #[arg(long, value_name = "PORT", value_parser = one_port)]
    source_port: Option<u16>,
    /// Source address [default for `out`: the address of the VM or node]
    #[arg(long, value_name = "ADDRESS")]
    source: Option<String>,
    /// Destination address [default for `in`: the address of the VM or node]
    #[arg(long, value_name = "ADDRESS")]
    destination: Option<String>,
    /// Index of the VM's NIC [default: the NIC with the address, else 0]
    #[arg(long, value_name = "INDEX", conflicts_with = "node")]
    nic: Option<u32>,
}

impl Packet {
    pub(super) fn request(self) -> v1::ExplainFirewallRequest {
        v1::ExplainFirewallRequest {
            scope: match self.vm {
                Some(vm) => format!("vm/{vm}"),
                None => format!("node/{}", self.node.unwrap_or_default()),
            },
            direction: self.direction.to_ascii_lowercase(),
            protocol: self.protocol.to_ascii_lowercase(),
            source: self.source.unwrap_or_default(),
            destination: self.destination.unwrap_or_default(),
            port: self.port.map_or(0, u32::from),
            source_port: self.source_port.map_or(0, u32::from),
            nic: self.nic,
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Cli, Noun};

    fn parse(line: &str) -> Option<Command> {
        match Cli::try_parse_from(format!("clusterctl firewall {line}").split(' ')).ok()?.noun {
            Noun::Firewall(command) => Some(command),
            _ => None,
        }
    }

    #[test]
    fn a_rule_goes_to_the_scope_that_is_named() {
        for (flags, scope) in [
            ("--tag db", "vms"),
            ("--all-vms", "vms"),
            ("--all-nodes", "nodes"),
            ("--vm web", "vm/web"),
            ("--node n1", "node/n1"),
            ("--group ssh", "group/ssh"),
        ] {
            let line = format!("add {flags} out drop --protocol TCP --port 22,80-90");
            let Some(Command::Add(rule)) = parse(&line) else { panic!("{line}") };
            let request = rule.request();
            assert_eq!(request.scope, scope);
            let rule = request.rule.unwrap();
            assert_eq!([rule.direction, rule.action, rule.protocol], ["out", "drop", "tcp"]);
            assert_eq!(rule.ports, ["22", "80-90"]);
            assert_eq!(rule.group, "");
        }
    }

    #[test]
    fn incomplete_commands_are_refused() {
        for line in [
            "add --vm web --node n1 in drop",
            "add in drop --port 22",
            "policy --vm web",
            "remove 0",
            "explain in --port 22",
        ] {
            assert!(parse(line).is_none(), "{line}");
        }
    }
}
