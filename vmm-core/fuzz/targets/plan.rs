//! What must hold for the plan of any VM import.

use proto::Level;
use vm_import::{Error, Options, Plan, Source};

pub fn options() -> Options {
    let mut options = Options::new("pool".parse().unwrap(), "120.conf");
    for network in ["vmbr0", "vmbr1", "vm-network"] {
        options.networks.insert(network.to_owned(), network.parse().unwrap());
    }
    options
}

/// Plans for a cluster without feature level 2 or the Q35 machine, and for one with both.
pub fn check_levels(plan: impl Fn(&Options, Level) -> Result<Plan, Error>) {
    check(plan(&options(), Level(1)));
    check(plan(&Options { pc: true, ..options() }, Level::TWO));
}

fn check(planned: Result<Plan, Error>) {
    let plan = match planned {
        Ok(plan) => plan,
        Err(error) => return assert!(!error.to_string().contains(char::is_control)),
    };
    let report = &plan.report;
    for line in report.mapped.iter().chain(&report.ignored).chain(&report.blocking) {
        for text in [&line.key, &line.value, &line.detail] {
            assert!(!text.contains(char::is_control), "{line:?}");
        }
    }
    for image in &plan.images {
        proto::parse_image(&format!("pool/{}", image.name)).unwrap();
        let sibling = match &image.source {
            Source::Sibling(name) => Some(name),
            Source::Host(location) => location.sibling.as_ref(),
            _ => None,
        };
        assert!(sibling.is_none_or(|name| !name.contains('/') && name != ".."), "{image:?}");
    }
    if report.blocking.is_empty() {
        if let Some(firewall) = &plan.firewall {
            let text = toml::to_string(firewall).unwrap();
            proto::document::parse::<proto::documents::VmFirewallDocument>(&text).unwrap();
        }
        plan.spec.validate().unwrap();
    }
}
