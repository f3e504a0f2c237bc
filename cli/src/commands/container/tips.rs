//! Tips for the commands and flags of Docker and Proxmox that `clusterctl container` lacks.

use clap::error::{ContextKind, ContextValue};

/// Replaces clap's tips, which would suggest `stop` for `set`, and `-- -p` for `-p`. `words` are the
/// arguments of the program.
pub(crate) fn add_tip(mut error: clap::Error, words: &[String]) -> clap::Error {
    let mut rest = words.iter().skip_while(|word| *word != "container").skip(1);
    let verb = rest.next().map_or("", String::as_str);
    let tip = match (error.get(ContextKind::InvalidSubcommand), error.get(ContextKind::InvalidArg))
    {
        (Some(ContextValue::String(unknown)), _) if unknown == verb => for_command(verb),
        (_, Some(ContextValue::String(unknown))) if verb == "create" => for_flag(unknown),
        _ => None,
    };
    if let Some(tip) = tip {
        let _ = error.remove(ContextKind::SuggestedSubcommand);
        let _ = error.remove(ContextKind::SuggestedArg);
        let _ = error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

fn for_command(verb: &str) -> Option<&'static str> {
    Some(match verb {
        "run" => "use `clusterctl container create NAME --oci IMAGE --start`",
        "ps" => "use `clusterctl container list`",
        "inspect" | "config" | "status" => "use `clusterctl container show`",
        "set" => "use `clusterctl vm set`",
        "snapshot" => "use `clusterctl vm snapshot`",
        "clone" => "use `clusterctl vm clone`",
        "resize" => "use `clusterctl vm disk resize`",
        "restore" => {
            "use `clusterctl vm import` for a Proxmox backup, else `clusterctl backup restore`"
        }
        _ => return None,
    })
}

fn for_flag(flag: &str) -> Option<&'static str> {
    Some(match flag {
        "-p" | "--publish" => "a container has its own address, so there are no ports to publish",
        "-v" | "--mount" => "use --volume PATH[=SIZE] for a new disk, or --share MAPPING:PATH",
        "-d" | "--detach" => "use --start: a container always runs in the background",
        "--cores" => "use --cpus",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::super::parse;
    use super::*;

    fn refusal(line: &str) -> String {
        let words = ["container"].into_iter().chain(line.split(' '));
        let words: Vec<String> = words.map(str::to_owned).collect();
        add_tip(parse(line).unwrap_err(), &words).to_string()
    }

    #[test]
    fn a_habit_gets_its_equivalent_and_no_misleading_tip() {
        let set = refusal("set web");
        assert!(set.contains("clusterctl vm set") && !set.contains("'stop'"), "{set}");
        let publish = refusal("create web --oci nginx -p 80:80");
        assert!(publish.contains("no ports") && !publish.contains("-- -p"), "{publish}");
        assert!(refusal("stat web").contains("'start'"));
        assert!(!refusal("logs web -p").contains("no ports"));
    }
}
