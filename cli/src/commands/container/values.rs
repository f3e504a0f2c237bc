//! The values of `--volume`, `--share`, `--env` and `--env-file`.

use std::path::Path;

use proto::documents::{ShareSpec, is_mount_path};
use proto::{ByteSize, Name};

use crate::failure::{Exit, Failure};
use crate::{input, output};

const DEFAULT_VOLUME: ByteSize = ByteSize(8 << 30);

/// `PATH[=SIZE]`.
pub(super) fn volume(text: &str) -> Result<(String, ByteSize), String> {
    if text.contains(':') {
        return Err(
            "a volume is a new disk, written as PATH or PATH=SIZE; for a directory of the \
                    node, use --share MAPPING:PATH"
                .to_owned(),
        );
    }
    match text.rsplit_once('=') {
        Some((path, size)) => Ok((mount_path(path)?, ByteSize::from_input(size)?)),
        None => Ok((mount_path(text)?, DEFAULT_VOLUME)),
    }
}

/// `MAPPING:PATH[:ro]`.
pub(super) fn share(text: &str) -> Result<ShareSpec, String> {
    let (mapping, path, readonly) = match text.split(':').collect::<Vec<_>>()[..] {
        [mapping, path] | [mapping, path, "rw"] => (mapping, path, false),
        [mapping, path, "ro"] => (mapping, path, true),
        _ => return Err("write it as MAPPING:PATH or MAPPING:PATH:ro".to_owned()),
    };
    let mapping = mapping.parse::<Name>().map_err(|_| {
        format!("`{mapping}` is not the name of a mapping; see `clusterctl mapping list`")
    })?;
    Ok(ShareSpec { mapping, mount: Some(mount_path(path)?), readonly })
}

fn mount_path(text: &str) -> Result<String, String> {
    let path = text.trim_end_matches('/');
    if !is_mount_path(path) {
        return Err(format!("`{text}` must be an absolute path below /, without `.` or `..`"));
    }
    Ok(path.to_owned())
}

/// `NAME=VALUE`, or `NAME` for this process's value.
pub(super) fn variable(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').map_or((text, None), |it| (it.0, Some(it.1)));
    if name.is_empty() || name.contains(|letter: char| letter.is_whitespace() || letter == '\0') {
        return Err("write it as NAME=VALUE, without spaces in NAME".to_owned());
    }
    match value.map(str::to_owned).or_else(|| std::env::var(name).ok()) {
        Some(value) => Ok((name.to_owned(), value)),
        None => Err("it has no value, and your environment has no such variable".to_owned()),
    }
}

/// Docker's format: a variable on each line, comments with `#`, and no quoting. An error does not
/// quote its line, which may hold a password.
pub(super) fn variables_in(file: &Path) -> Result<Vec<(String, String)>, Failure> {
    let text = input::text(file, input::KEY_MAX)?;
    let lines = (1_usize..).zip(text.lines().map(str::trim_start));
    let parsed = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).map(
        |(number, line)| {
            variable(line).map_err(|why| {
                let what = format!("cannot use line {number} of {}", output::source(file));
                Failure::new(Exit::Usage, what).why(why)
            })
        },
    );
    let variables = parsed.collect::<Result<Vec<_>, Failure>>()?;
    output::warn(&quote_warnings(&variables));
    Ok(variables)
}

/// Docker Compose and shells remove the quotes, so a file that was written for them has some.
fn quote_warnings(variables: &[(String, String)]) -> Vec<String> {
    let is_quoted = |value: &str| {
        let encloses =
            |quote: char| value.strip_prefix(quote).is_some_and(|rest| rest.ends_with(quote));
        encloses('"') || encloses('\'')
    };
    let quoted = variables.iter().filter(|(_, value)| is_quoted(value.trim_end()));
    quoted
        .map(|(name, _)| {
            format!("the value of {name} keeps its quotes: if they are not part of it, remove them")
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_a_path_with_a_size() {
        assert_eq!(volume("/data/").unwrap(), ("/data".to_owned(), DEFAULT_VOLUME));
        assert_eq!(volume("/data=2G").unwrap(), ("/data".to_owned(), ByteSize(2 << 30)));
        assert!(volume("/srv/www:/data").unwrap_err().contains("--share"));
        for wrong in ["", "/", "data", "/a/../b", "/data=", "/data=20"] {
            assert!(volume(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_share_is_a_mapping_with_a_path() {
        let parsed = share("www:/srv:ro").unwrap();
        assert_eq!((parsed.mount.as_deref(), parsed.readonly), (Some("/srv"), true));
        assert!(!share("www:/srv").unwrap().readonly);
        for wrong in ["www", "www:srv", "/srv/www:/srv", "www:/srv:readonly"] {
            assert!(share(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_quoted_value_gets_a_warning_that_hides_it() {
        let lines = ["A=\"hunter2\"", "B='b' ", "C=\"", "D=\"d\" e", "E=", "F=f"];
        let warnings = quote_warnings(&lines.map(|line| variable(line).unwrap()));
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(warnings[0].contains("of A ") && !warnings[0].contains("hunter2"));
        assert!(warnings[1].contains("of B "));
    }

    #[test]
    fn an_env_file_keeps_its_values_and_an_error_hides_them() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "# note\r\n\r\n A=\"b=c\" #d \r\nE=\nPATH\n").unwrap();
        let path = std::env::var("PATH").unwrap();
        let expected = [("A", "\"b=c\" #d "), ("E", ""), ("PATH", path.as_str())];
        let expected = expected.map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(variables_in(file.path()).unwrap(), expected);
        std::fs::write(file.path(), "A=1\nexport B=hunter2\n").unwrap();
        let error = variables_in(file.path()).unwrap_err().to_string();
        assert!(error.contains("line 2") && !error.contains("hunter2"), "{error}");
    }
}
