//! The URL of a download.

use std::fmt;

use proto::Reason;

use crate::failure::Failure;

/// Longest URL, in bytes.
const LENGTH_MAX: usize = 8192;

/// An http or https URL. `Display` and `Debug` leave out the user, the password and the query, which
/// may be secret.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Url(String);

impl Url {
    pub(crate) fn parse(text: &str) -> Result<Self, Failure> {
        let refuse = |why: &str| Err(Failure::new(Reason::InvalidArgument, why));
        let (scheme, rest) = text.trim().split_once("://").unwrap_or_default();
        let scheme = scheme.to_ascii_lowercase();
        if scheme != "http" && scheme != "https" {
            return refuse("a URL must begin with http:// or https://");
        }
        if text.len() > LENGTH_MAX || rest.contains(char::is_control) {
            return refuse("a URL must be one line of at most 8192 bytes");
        }
        if rest.is_empty() || rest.starts_with('/') {
            return refuse("the URL has no host name");
        }
        Ok(Self(format!("{scheme}://{}", rest.replace(' ', "%20"))))
    }

    pub(super) fn is_https(&self) -> bool {
        self.0.starts_with("https:")
    }

    /// The last segment of the path.
    pub(crate) fn file_name(&self) -> String {
        let name = self.parts().2.rsplit('/').find(|segment| !segment.is_empty());
        name.unwrap_or("download").replace("%20", " ")
    }

    /// The whole URL as a line of curl's configuration.
    pub(super) fn curl_config(&self) -> String {
        format!("url = \"{}\"\n", self.0.replace('\\', "\\\\").replace('"', "\\\""))
    }

    /// The scheme, the host and the path.
    fn parts(&self) -> (&str, &str, &str) {
        let (scheme, rest) = self.0.split_once("://").unwrap_or_default();
        let rest = rest.split(['?', '#']).next().unwrap_or_default();
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        (scheme, authority.rsplit('@').next().unwrap_or_default(), path)
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (scheme, host, path) = self.parts();
        write!(f, "{scheme}://{host}{path}")
    }
}

impl fmt::Debug for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_shown_without_its_secrets() {
        let url = Url::parse("HTTPS://ann:secret@a.test:8/b/my disk.img?token=\"x/y\"\n").unwrap();
        assert_eq!(url.to_string(), "https://a.test:8/b/my%20disk.img");
        assert_eq!(url.file_name(), "my disk.img");
        assert!(url.curl_config().ends_with("?token=\\\"x/y\\\"\"\n"));
        for bad in ["file:///disk", "ftp://a.test/b", "http://", "http://a.test/\noutput = b", "b"]
        {
            assert!(Url::parse(bad).is_err(), "{bad}");
        }
    }
}
