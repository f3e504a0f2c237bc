//! `config apply` and `config diff -f`: files here against the cluster's.

use std::path::{Path, PathBuf};

use proto::Reason;
use proto::document::syntax_error;
use proto::v1::Refusal;

use super::change::{self, Options, Planned, Wanted};
use super::local::{as_utf8, for_key, read_folder, read_input};
use crate::failure::{Exit, Failure};
use crate::files::{File, Files, Read};
use crate::paths::{self, Span};
use crate::{output, refusal};

/// What was given with `-f`.
struct Given {
    wanted: Wanted,
    /// For messages: where the file of a key is.
    origin: PathBuf,
    is_folder: bool,
}

impl Given {
    fn source(&self, key: &str) -> String {
        match (self.is_folder, self.origin.as_os_str() == "-") {
            (true, _) => self.origin.join(key).display().to_string(),
            (false, true) => key.to_owned(),
            (false, false) => self.origin.display().to_string(),
        }
    }
}

fn given(path: Option<&str>, file: &Path) -> Result<Given, Failure> {
    let origin = file.to_owned();
    if file.is_dir() {
        if path.is_some() {
            return Err(Failure::new(Exit::Usage, "PATH cannot be used with a directory")
                .why("a directory is applied as a whole")
                .remedy("omit the path, or specify a single file"));
        }
        return Ok(Given { wanted: read_folder(file)?, origin, is_folder: true });
    }
    let content = read_input(file)?;
    let key = match path {
        Some(path) => paths::key(path),
        None => {
            let text = as_utf8(content.clone());
            paths::guess(file, &text).ok_or_else(|| unplaced(file, &text))?
        }
    };
    let content = for_key(&key, content);
    let files = [(key, content)].into_iter().collect();
    let wanted = Wanted { files, ..Wanted::default() };
    Ok(Given { wanted, origin, is_folder: false })
}

/// Why the cluster path of a file is not known: a syntax error hides the VM's name, or there is none.
fn unplaced(file: &Path, content: &[u8]) -> Failure {
    let name = output::source(file);
    let text = String::from_utf8_lossy(content);
    let is_toml = file.as_os_str() == "-" || file.extension().is_some_and(|it| it == "toml");
    let Some(fault) = is_toml.then(|| syntax_error(&text)).flatten() else {
        return Failure::new(Exit::Usage, format!("cannot determine the cluster path of {name}"))
            .why("neither the file name nor the content identifies the document")
            .remedy("specify the path, for example: vms/web -f web.toml");
    };
    let (line, column) = fault.at.map_or((0, 0), |at| (at.line, at.column));
    let found = Refusal { reason: fault.reason, line, column, ..Refusal::default() };
    Failure::new(Exit::Usage, format!("{name} is not valid TOML"))
        .reason(Reason::InvalidDocument)
        .why(refusal::shown(&found, &name, Some(text.as_ref())))
}

/// The cluster's files that are to be compared, and their revision.
async fn present(files: &mut Files<'_>, given: &Given) -> Result<(Vec<File>, u64), Failure> {
    match given.wanted.files.keys().next() {
        Some(key) if !given.is_folder => {
            let (file, revision) = files.get(key, Read::Linearizable).await?;
            Ok((file.into_iter().collect(), revision))
        }
        _ => files.peoples(Read::Linearizable).await,
    }
}

fn prunable(prune: bool, file: &Path) -> Result<(), Failure> {
    if prune && !file.is_dir() {
        return Err(Failure::new(Exit::Usage, "--prune requires a directory")
            .why("a single file does not say which other files to keep"));
    }
    Ok(())
}

pub(super) async fn apply(
    files: &mut Files<'_>,
    path: Option<&str>,
    file: &Path,
    prune: bool,
    options: Options,
) -> Result<(), Failure> {
    prunable(prune, file)?;
    let given = given(path, file)?;
    let (present, revision) = present(files, &given).await?;
    let plan = change::plan(&given.wanted, present, prune);
    let source = |key: &str| given.source(key);
    change::carry_out(files, plan, revision, options, false, &source).await
}

/// `config diff -f`: from the cluster's to what is here, as `apply` would change it.
pub(super) async fn diff(
    files: &mut Files<'_>,
    path: Option<Span>,
    file: &Path,
    prune: bool,
    exit_code: bool,
) -> Result<(), Failure> {
    prunable(prune, file)?;
    let key = match path {
        Some(Span { key, revisions: None }) => Some(key),
        Some(Span { key, revisions: Some(_) }) => {
            return Err(Failure::new(Exit::Usage, format!("cannot compare {key}"))
                .why("specify either revisions or a file, not both"));
        }
        None => None,
    };
    let given = given(key.as_deref(), file)?;
    let (present, _) = present(files, &given).await?;
    let left = if given.is_folder && !prune {
        let pruned = change::plan(&given.wanted, present.clone(), true);
        pruned.iter().filter(|planned| planned.after.is_none()).count()
    } else {
        0
    };
    let shown = show(files, &change::plan(&given.wanted, present, prune), exit_code);
    if left > 0 {
        eprintln!(
            "note: {left} of the cluster's files are not in {}: use --prune to list them here, \
             or to remove them with `apply`",
            file.display()
        );
    }
    shown
}

/// Prints differences; an exit code of 1 for them is asked for.
pub(super) fn show(files: &Files<'_>, plan: &[Planned], exit_code: bool) -> Result<(), Failure> {
    change::print_differences(files, plan)?;
    if exit_code && !plan.is_empty() {
        return Err(Failure::new(Exit::Failed, format!("{} files differ", plan.len())));
    }
    Ok(())
}
