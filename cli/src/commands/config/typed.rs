//! Reads the VALUE of `KEY=VALUE` as the type of its key, so that `description=2024` is text and
//! `tags=web,prod` is a list.

use proto::documents::DocumentPath;
use proto::schema::explain;
use toml_edit::{Array, Value};

/// The assignment with its value written as TOML, if the key's type says how.
pub(super) fn typed(path: &str, assignment: &str) -> Option<String> {
    let (key, text) = assignment.split_once('=')?;
    let (key, text) = (key.trim(), text.trim());
    let kind = DocumentPath::of(path)?.kind();
    let described = explain(&format!("{}.{}", kind.word(), key.replace("[+]", "[0]")))?;
    if text.starts_with(['"', '\'']) {
        return None;
    }
    let is_item = key.ends_with(']');
    // An SSH key's options and comment can contain commas.
    let separators: &[char] = if key.ends_with("ssh_keys") { &['\n'] } else { &[',', ';'] };
    let items = text.split(separators).map(str::trim).filter(|item| !item.is_empty());
    let value = match described.type_words.as_str() {
        "text" => Value::from(text),
        // An entry is described as its table is.
        "table of text by name" if key.starts_with("container.env.") => Value::from(text),
        "true or false" => match text.to_ascii_lowercase().as_str() {
            "true" | "1" | "yes" | "on" => Value::from(true),
            "false" | "0" | "no" | "off" => Value::from(false),
            _ => return None,
        },
        "list of text" | "list of name" if is_item => Value::from(text),
        "list of text" | "list of name" | "list of VLAN ID or range"
            if !is_item && !text.starts_with('[') =>
        {
            Value::Array(items.collect::<Array>())
        }
        _ => return None,
    };
    Some(format!("{key}={value}"))
}

#[cfg(test)]
mod tests {
    use proto::VmSpec;
    use toml_edit::DocumentMut;

    use super::super::assign::assign;
    use super::*;

    #[test]
    fn values_take_the_type_of_their_key() {
        let text = "name = 'a'\nmemory = '1GiB'\ncdroms = ['p/a']\n[[nics]]\nnetwork = 'lan'\n";
        let mut document: DocumentMut = text.parse().unwrap();
        for given in [
            "description=[wip] \"shop\"\nline 2",
            "tags=web, prod",
            "tags[+]=2024",
            "cdroms=[\"p/b\"]",
            "cpus=2",
            "protected=1",
            "template=Yes",
            "startup.on_boot=0",
            "memory=1.5G",
            "nics[0].mac=525400123456",
            "nics[0].trunks=10,20-29",
        ] {
            let assignment = typed("vms/a.toml", given);
            assign(&mut document, assignment.as_deref().unwrap_or(given)).unwrap();
        }
        let spec = VmSpec::parse(&document.to_string()).unwrap();
        assert_eq!(spec.description, "[wip] \"shop\"\nline 2");
        assert_eq!(spec.tags, ["web", "prod", "2024"]);
        assert!(spec.protected && spec.template);
        assert_eq!(spec.startup.on_boot, Some(false));
        assert_eq!(spec.cdroms, ["p/b"]);
        assert_eq!((spec.cpus, spec.memory.0), (2, 1536 << 20));
        assert_eq!(spec.nics[0].mac.as_deref(), Some("52:54:00:12:34:56"));
        let trunks: Vec<_> = spec.nics[0].trunks.iter().map(|range| range.ids()).collect();
        assert_eq!(trunks, [10..=10, 20..=29]);
    }

    #[test]
    fn an_environment_variable_is_text() {
        for text in ["8080", "true", "1.10", "[::]:80", r#"{"a": 1}"#] {
            let assignment = typed("vms/a.toml", &format!("container.env.A={text}")).unwrap();
            let mut document = DocumentMut::new();
            assign(&mut document, &assignment).unwrap();
            assert_eq!(document["container"]["env"]["A"].as_str(), Some(text));
        }
        assert_eq!(typed("vms/a.toml", "container.env={ A = '1' }"), None);
    }
}
