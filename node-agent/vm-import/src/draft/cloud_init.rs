//! The cloud-init settings of a draft.

use proto_types::CloudInitSpec;

use super::Draft;
use crate::{Snippet, Source, text};

impl Draft<'_> {
    /// Changes `cloud_init`, and creates it if need be.
    pub(crate) fn cloud_init(
        &mut self,
        key: &str,
        value: &str,
        detail: &str,
        change: impl FnOnce(&mut CloudInitSpec),
    ) {
        self.set(key, value, detail, |spec| change(spec.cloud_init.get_or_insert_default()));
    }

    /// `keys` is in authorized_keys format.
    pub(crate) fn ssh_keys(&mut self, key: &str, keys: &str) {
        let lines =
            keys.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        let keys: Vec<String> = lines.map(str::to_owned).collect();
        let value = format!("{} key(s)", keys.len());
        self.cloud_init(key, &value, "cloud_init.ssh_keys", |init| init.ssh_keys = keys);
    }

    pub(crate) fn password(&mut self, key: &str, value: &str) {
        if value.starts_with('$') {
            let hash = Some(value.to_owned());
            self.cloud_init(key, value, "cloud_init.password_hash", |init| {
                init.password_hash = hash
            });
        } else if value == "**********" {
            let cause = "`qm config` masks the password: import the file in /etc/pve/qemu-server, \
                which has its hash";
            self.block(key, value, cause);
        } else {
            let cause = "the password is in plain text, and Holdfast stores only hashes: replace it \
                with the output of `openssl passwd -6`";
            self.block(key, value, cause);
        }
    }

    /// `data` is absent if it could not be decoded.
    pub(crate) fn user_data(&mut self, key: &str, value: &str, data: Option<String>) {
        if data.is_some() {
            self.cloud_init(key, value, "cloud_init.user_data", |init| init.user_data = data);
        } else {
            self.block(key, value, "the user data is not plain or base64-encoded text");
        }
    }

    /// The content of a file that the definition refers to. It is blocking until the caller has
    /// read it.
    pub(crate) fn snippet(&mut self, key: &str, value: &str, source: Source) -> Option<String> {
        if self.dropped(key, value) {
            return None;
        }
        let content = self.options.snippets.get(key).map(|bytes| text::decode(bytes));
        if content.is_none() {
            let source = if self.options.given.contains_key(key) { Source::Given } else { source };
            self.snippets.push(Snippet { key: key.to_owned(), source });
            self.block(
                key,
                value,
                &format!("the file was not found: give it with --disk {key}=PATH"),
            );
        }
        content
    }
}
