//! `clusterctl ha explain VM`: why it is where it is, and what each other node would be as its place.

use proto::v1;
use proto::v1::ha_client::HaClient;

use crate::connect::Session;
use crate::failure::Failure;
use crate::output::{self, or_dash};

pub(crate) async fn explain(session: &Session, vm: &str) -> Result<(), Failure> {
    let mut client = HaClient::new(session.channel.clone());
    let request = client.explain(v1::ExplainRequest { vm: vm.to_owned() });
    let explanation = session.call(&format!("explain VM {vm}"), request).await?;
    output::print(session.global.output, &explanation, table)
}

fn table(explanation: &v1::Explanation) -> String {
    let resource = explanation.resource.clone().unwrap_or_default();
    let retry = explanation.retry_at_unix_ms.map(output::from_now).unwrap_or_default();
    let moves = match explanation.mobility.as_str() {
        "live" => "live",
        "cold" => {
            "only while stopped: it uses host devices, or the host's CPU under a leader of an earlier release"
        }
        _ => "never: some of its files are on node-local storage",
    };
    let managed = match (explanation.ha, super::ignored::asked(&resource)) {
        (false, _) => "no: not managed by HA".to_owned(),
        (true, None) => "yes".to_owned(),
        (true, Some(asked)) => {
            format!(
                "yes, but ignored by HA ({asked}); undo with `clusterctl ha manage {}`",
                resource.vm
            )
        }
    };
    let mut fields = vec![
        ("vm", resource.vm.clone()),
        ("state", resource.state.clone()),
        ("requested", resource.requested.clone()),
        ("node", or_dash(&resource.node)),
        ("why", or_dash(&resource.reason)),
        ("highly available", managed),
        ("priority", explanation.priority.to_string()),
        ("moves", moves.to_owned()),
        ("failed starts", failed_starts(explanation)),
    ];
    for (name, text) in [
        ("started after", explanation.after.join(", ")),
        ("returns to", explanation.home.clone()),
        ("next retry", retry),
        ("rules", explanation.rules.join("\n")),
    ] {
        if !text.is_empty() {
            fields.push((name, text));
        }
    }
    let rows = explanation.places.iter().map(|place| {
        let verdict = match (place.here, place.denied.as_str()) {
            (true, "") => "current node".to_owned(),
            (true, denied) => format!("current node, but {denied}"),
            (false, "") => "eligible".to_owned(),
            (false, denied) => denied.to_owned(),
        };
        let of =
            |taken: u64, total: u64| format!("{} of {}", output::size(taken), output::size(total));
        let company = match (place.together, place.apart) {
            (0, 0) => "-".to_owned(),
            (together, apart) => format!("+{together} -{apart}"),
        };
        [
            place.node.clone(),
            place.vms.to_string(),
            of(place.memory_bytes, place.memory_total_bytes),
            format!("{} of {}", place.cpus, place.cpus_total),
            if place.weight == 0 { "-".to_owned() } else { (place.weight - 1).to_string() },
            company,
            verdict,
        ]
    });
    let headings = ["NODE", "VMS", "MEMORY", "VCPUS", "WEIGHT", "COMPANY", "AS ITS PLACE"];
    let places = output::columns(headings, rows);
    let events = match explanation.events.as_slice() {
        [] => String::new(),
        events => format!("\n\nlast events:\n{}", events.join("\n")),
    };
    format!("{}\n\n{places}{events}", output::fields(fields))
}

/// How many in a row, and what comes of the next one.
fn failed_starts(explanation: &v1::Explanation) -> String {
    let failed = match explanation.start_failures {
        0 => "none".to_owned(),
        1 => "the last one".to_owned(),
        count => format!("the last {count}"),
    };
    if !explanation.ha {
        return failed;
    }
    let here = match explanation.max_restarts {
        0 => None,
        1 => Some("once on its node".to_owned()),
        count => Some(format!("{count} times on its node")),
    };
    let elsewhere = match explanation.max_relocations {
        0 => None,
        1 => Some("on another node".to_owned()),
        count => Some(format!("on {count} other nodes")),
    };
    match here.into_iter().chain(elsewhere).collect::<Vec<_>>().as_slice() {
        [] => format!("{failed}; a failed start is not retried"),
        again => {
            format!(
                "{failed}; a failed start is retried {}, then HA gives up",
                again.join(", then ")
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_comes_of_a_failed_start_is_said_in_words() {
        let said = |start_failures, max_restarts, max_relocations| {
            failed_starts(&v1::Explanation {
                ha: true,
                start_failures,
                max_restarts,
                max_relocations,
                ..v1::Explanation::default()
            })
        };
        assert_eq!(
            said(0, 1, 1),
            "none; a failed start is retried once on its node, then on another node, then HA gives up"
        );
        assert_eq!(
            said(2, 3, 0),
            "the last 2; a failed start is retried 3 times on its node, then HA gives up"
        );
        assert_eq!(said(1, 0, 0), "the last one; a failed start is not retried");
        assert_eq!(failed_starts(&v1::Explanation::default()), "none");
    }
}
