//! Records writes to the mounted file system, which pass no listener.

use cluster::{FileChange, FileRefused, FileWriter};
use proto::Revision;
use proto::v1::AuditEntry;

use super::{Log, OK};
use crate::host::clock::unix_ms;

#[derive(Debug)]
pub struct RecordedWriter<W> {
    pub writer: W,
    pub log: Log,
}

#[async_trait::async_trait]
impl<W: FileWriter> FileWriter for RecordedWriter<W> {
    async fn commit(
        &self,
        changes: Vec<FileChange>,
        author: &str,
    ) -> Result<Revision, FileRefused> {
        let paths: Vec<&str> = changes.iter().map(|change| change.path.as_str()).collect();
        let entry = AuditEntry {
            at_unix_ms: unix_ms(),
            user: author.to_owned(),
            credential: "file system".to_owned(),
            call: "Config.Commit".to_owned(),
            subject: paths.join(" "),
            ..AuditEntry::default()
        };
        let committed = self.writer.commit(changes, author).await;
        let outcome = if committed.is_ok() { OK } else { "failed" };
        self.log.record(AuditEntry { outcome: outcome.to_owned(), ..entry });
        committed
    }
}
