//! Reads the file that the user named, and finds the files that it refers to. Everything here blocks.
//!
//! The client sends one file at a time, and an archive may be a pipe. So an archive's disks are
//! staged as they pass, and are stored once the whole archive is verified.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read};

use proto::{Level, Reason};
use tokio::runtime::Handle;
use vm_import::{
    DEFINITION_MAX, Error, Format, Manifest, Member, Options, OvaReader, Plan, Report, Setting,
    Source, VmaReader, XvaReader, is_container_backup, is_xva,
};

use super::store::Contents;
use super::{Import, review};
use crate::failure::Failure;
use crate::images::{Destination, Files, Input, Progress, Staged, decompressed, io_failure};
use crate::operation::Operation;

/// Enough to recognize any format.
const HEAD_BYTES: u64 = 64 << 10;
/// More than any compression needs for [`HEAD_BYTES`].
const RECORD_MAX: usize = 16 << 20;

#[derive(Debug)]
pub(super) struct Reader<'a> {
    pub(super) import: &'a Import,
    pub(super) destination: &'a Destination,
    pub(super) progress: &'a Progress,
    pub(super) options: Options,
}

/// Takes a device of an archive, an offset and data.
type WriteDisk<'a> = dyn FnMut(u8, u64, &[u8]) -> io::Result<()> + 'a;

/// What one pass over the user's file gives.
enum Pass {
    Definition(Vec<u8>),
    Archive(Box<Plan>, Contents),
    /// An archive that must be read again after its cloud-init snippets.
    NeedsSnippets(Box<Plan>),
}

impl<'a> Reader<'a> {
    pub(super) fn new(
        import: &'a Import,
        destination: &'a Destination,
        progress: &'a Progress,
    ) -> Self {
        Self { import, destination, progress, options: import.options.clone() }
    }

    /// Plans the import. Makes the plan's images, unless this is a dry run or a setting is blocking.
    pub(super) fn run(
        mut self,
        files: &mut dyn Files,
        operation: Option<&Operation>,
    ) -> Result<Plan, Failure> {
        let mut is_first = true;
        let (mut plan, contents) = loop {
            match self.pass(files, is_first)? {
                Pass::Definition(definition) => break self.definition(&definition, files)?,
                Pass::Archive(plan, contents) => break (*plan, contents),
                Pass::NeedsSnippets(plan) => self.read_snippets(&plan, files)?,
            }
            is_first = false;
        };
        let Report { mapped, blocking, .. } = &mut plan.report;
        mapped.retain(|line| blocking.iter().all(|other| other.key != line.key));
        if let Some(operation) = operation
            && !self.stops_at(&plan)
        {
            self.store_all(&mut plan, contents, files, operation)?;
        }
        Ok(plan)
    }

    pub(super) fn stops_at(&self, plan: &Plan) -> bool {
        self.import.header.dry_run || !plan.report.blocking.is_empty()
    }

    pub(super) fn failure(&self, error: Error) -> Failure {
        match error {
            Error::Io(error) => io_failure(error),
            error => {
                let file = self.options.file_name.escape_debug().to_string();
                Failure::new(
                    Reason::InvalidArgument,
                    format!("`{file:.200}` was not imported: {error}"),
                )
            }
        }
    }

    pub(super) fn level(&self) -> Level {
        self.import.vms.store.cluster().level()
    }

    fn plan(&self, definition: &[u8]) -> Result<Plan, Error> {
        vm_import::plan_at(definition, &self.options, self.level())
    }

    pub(super) fn reviewed(&self, plan: Result<Plan, Error>) -> Result<Plan, Failure> {
        let mut plan = plan.map_err(|error| self.failure(error))?;
        if self.level() < Level::TWO {
            ignore_level_two_keys(&mut plan);
        }
        review::choose_names(&mut plan, self.destination)?;
        Handle::current().block_on(review::check(self.import, &mut plan))?;
        Ok(plan)
    }

    fn pass(&self, files: &mut dyn Files, is_first: bool) -> Result<Pass, Failure> {
        let name = &self.options.file_name;
        let mut file = files.open(name)?;
        let (size_bytes, record) = (file.size_bytes, RefCell::new(Some(Vec::new())));
        let may_repeat = is_first && size_bytes.is_some();
        let input = Input::new(name, size_bytes, Recorder { input: &mut file, record: &record });
        let mut input = decompressed(input, self.import.header.max_bytes)?;
        let mut head = Vec::new();
        input.by_ref().take(HEAD_BYTES).read_to_end(&mut head).map_err(io_failure)?;
        let start = record.take().filter(|_| is_container_backup(&head));
        if let Some(start) = start {
            drop(input);
            let (plan, contents) =
                self.container_backup(io::Cursor::new(start).chain(file), size_bytes)?;
            return Ok(Pass::Archive(Box::new(plan), contents));
        }
        let (format, is_xva) = (Format::detect(&head), is_xva(&head));
        let whole = io::Cursor::new(head).chain(input);
        match format {
            _ if is_xva => self.xva(whole),
            Some(Format::Vma) => self.vma(whole, may_repeat),
            Some(Format::Ova) => self.ova(whole),
            Some(_) => Ok(Pass::Definition(self.small(whole)?)),
            None => Err(self.failure(Error::UnknownFormat).with_remedy_after(
                "; ",
                "for a disk image, use `clusterctl vm create NAME --image FILE`",
            )),
        }
    }

    fn small(&self, input: impl Read) -> Result<Vec<u8>, Failure> {
        let mut content = Vec::new();
        input.take(DEFINITION_MAX as u64 + 1).read_to_end(&mut content).map_err(io_failure)?;
        if content.len() > DEFINITION_MAX {
            return Err(self.failure(Error::TooLarge));
        }
        Ok(content)
    }

    fn definition(
        &mut self,
        definition: &[u8],
        files: &mut dyn Files,
    ) -> Result<(Plan, Contents), Failure> {
        let first = self.plan(definition);
        let first = first.map_err(|error| self.failure(error))?;
        self.read_snippets(&first, files)?;
        let mut plan = self.reviewed(self.plan(definition))?;
        let mut contents = Contents::default();
        if self.import.header.dry_run {
            return Ok((plan, contents));
        }
        let siblings: Vec<String> =
            plan.images.iter().filter_map(|image| sibling(&image.source)).cloned().collect();
        for image in &mut plan.images {
            // Opening a pipe that the user gave would consume it.
            if matches!(image.source, Source::Sibling(_) | Source::Host(_)) {
                let (own, mut names) =
                    (sibling(&image.source), self.names(&image.key, &image.source));
                // VOLUME.raw may be another volume, of another storage.
                names.retain(|name| own.is_none_or(|own| own == name || !siblings.contains(name)));
                match find(files, &names)? {
                    Ok(name) => {
                        if own.is_some_and(|own| name == format!("{own}.qcow2")) {
                            image.raw = false;
                        }
                        contents.found.insert(image.key.clone(), name);
                    }
                    Err(why) => plan.report.blocking.push(not_found(&image.key, &why)),
                }
            }
        }
        if Format::detect(definition) == Some(Format::Ovf) {
            contents.manifest = self.manifest(definition, files)?;
        }
        Ok((plan, contents))
    }

    /// The manifest beside an OVF descriptor, if there is one. Verifies the descriptor.
    fn manifest(
        &self,
        descriptor: &[u8],
        files: &mut dyn Files,
    ) -> Result<Option<Manifest>, Failure> {
        let name = &self.options.file_name;
        let stem = name.rsplit_once('.').map_or(name.as_str(), |(stem, _)| stem);
        let content = match files.open(&format!("{stem}.mf")) {
            Ok(input) => self.small(input)?,
            Err(failure) if failure.reason() == Reason::NotFound => return Ok(None),
            Err(failure) => return Err(failure),
        };
        let manifest = Manifest::parse(&content).map_err(|error| self.failure(error))?;
        manifest.verify(name, descriptor).map_err(|error| self.failure(error))?;
        Ok(Some(manifest))
    }

    /// A snippet that is not found stays blocking in the next plan.
    pub(super) fn read_snippets(
        &mut self,
        plan: &Plan,
        files: &mut dyn Files,
    ) -> Result<(), Failure> {
        for snippet in &plan.snippets {
            for name in self.names(&snippet.key, &snippet.source) {
                let content = match files.open(&name) {
                    Ok(input) => self.small(input)?,
                    Err(failure) if failure.reason() == Reason::NotFound => continue,
                    Err(failure) => return Err(failure),
                };
                self.options.snippets.insert(snippet.key.clone(), content);
                break;
            }
        }
        Ok(())
    }

    /// The names under which the client may have a file, the preferred one first. `imports.proto`
    /// describes them.
    pub(super) fn names(&self, key: &str, source: &Source) -> Vec<String> {
        match source {
            Source::Given => {
                let file = self.options.given.get(key).and_then(|path| path.rsplit('/').next());
                file.map(|file| format!("{key}/{file}")).into_iter().collect()
            }
            Source::Sibling(name) => vec![name.clone()],
            Source::Host(location) => {
                // The copy of a logical volume usually gets an extension.
                let volume = location.sibling.iter().filter(|name| !name.contains('.'));
                let copy = volume.flat_map(|name| [format!("{name}.raw"), format!("{name}.qcow2")]);
                location.sibling.iter().cloned().chain(copy).chain(location.path.clone()).collect()
            }
            Source::Device(_) | Source::Blank => Vec::new(),
        }
    }

    fn vma(&self, input: impl Read, may_repeat: bool) -> Result<Pass, Failure> {
        let archive = VmaReader::open(input).map_err(|error| self.failure(error))?;
        let plan =
            archive.plan_at(&self.options, self.level()).map_err(|error| self.failure(error))?;
        if may_repeat && !plan.snippets.is_empty() {
            return Ok(Pass::NeedsSnippets(Box::new(plan)));
        }
        self.devices(plan, |write| archive.extract(write).map(|()| None))
    }

    fn xva(&self, input: impl Read) -> Result<Pass, Failure> {
        let archive = XvaReader::open(input).map_err(|error| self.failure(error))?;
        let plan =
            archive.plan_at(&self.options, self.level()).map_err(|error| self.failure(error))?;
        self.devices(plan, |write| archive.extract(write))
    }

    /// Reviews an archive's plan, and stages the raw disks that `extract` writes. It may return a
    /// warning for the report.
    fn devices(
        &self,
        plan: Plan,
        extract: impl FnOnce(&mut WriteDisk<'_>) -> Result<Option<Setting>, Error>,
    ) -> Result<Pass, Failure> {
        let mut plan = Box::new(self.reviewed(Ok(plan))?);
        if self.stops_at(&plan) {
            return Ok(Pass::Archive(plan, Contents::default()));
        }
        let mut devices: BTreeMap<u8, Staged> = BTreeMap::new();
        for image in &plan.images {
            if let Source::Device(id) = image.source {
                let staged = self
                    .destination_of(&plan, image)?
                    .stage(image.capacity_bytes.unwrap_or(0), None)?;
                devices.insert(id, staged);
            }
        }
        let mut done_bytes = 0;
        let extracted = extract(&mut |id: u8, offset: u64, data: &[u8]| -> io::Result<()> {
            done_bytes += data.len() as u64;
            let reported =
                self.progress.report("extracting", &self.options.file_name, done_bytes, None);
            reported.map_err(io::Error::other)?;
            devices.get(&id).map_or(Ok(()), |staged| staged.write_at(data, offset))
        });
        plan.report.ignored.extend(extracted.map_err(|error| self.failure(error))?);
        Ok(Pass::Archive(plan, Contents { devices, ..Contents::default() }))
    }

    fn ova(&self, input: impl Read) -> Result<Pass, Failure> {
        let mut archive = OvaReader::new(input);
        let (mut plan, mut contents) = (None::<Box<Plan>>, Contents::default());
        while let Some(member) = archive.next_member().map_err(|error| self.failure(error))? {
            match member {
                Member::Descriptor(descriptor) => {
                    let found = Box::new(self.reviewed(self.plan(&descriptor))?);
                    if self.stops_at(&found) {
                        return Ok(Pass::Archive(found, Contents::default()));
                    }
                    plan = Some(found);
                }
                Member::File { .. } if self.import.header.dry_run => {}
                // A file that the descriptor does not list may be an extent of a disk.
                Member::File { name, size_bytes } => {
                    let content = MemberReader { archive: &mut archive, reader: self };
                    let input = Input::new(&name, Some(size_bytes), content);
                    let source = Source::Sibling(name.clone());
                    let own = plan.as_deref().and_then(|plan| {
                        let image = plan.images.iter().find(|image| image.source == source)?;
                        Some(self.destination_of(plan, image))
                    });
                    let own = own.transpose()?;
                    let staged =
                        own.as_ref().unwrap_or(self.destination).receive(input, self.progress)?;
                    contents.members.0.insert(name, staged);
                }
            }
        }
        let mut plan = plan.ok_or_else(|| self.failure(Error::UnknownFormat))?;
        let Plan { images, report, .. } = &mut *plan;
        for image in images.iter() {
            if let Source::Sibling(name) = &image.source
                && !contents.members.0.contains_key(name)
            {
                report
                    .blocking
                    .push(not_found(&image.key, &format!("the OVA has no file `{name}`")));
            }
        }
        Ok(Pass::Archive(plan, contents))
    }
}

fn ignore_level_two_keys(plan: &mut Plan) {
    plan.spec.disks.iter_mut().for_each(|disk| disk.backup = None);
    plan.spec.keyboard = None;
    let Report { mapped, ignored, .. } = &mut plan.report;
    for line in
        mapped.extract_if(.., |line| line.key.ends_with(".backup") || line.key == "keyboard")
    {
        ignored.push(Setting::new(&line.key, &line.value, "the cluster's upgrade is not finished"));
    }
}

/// Keeps what is read for as long as `record` is set. A container backup goes to the helper VM as it
/// is, and a pipe cannot be read again.
struct Recorder<'a, R> {
    input: R,
    record: &'a RefCell<Option<Vec<u8>>>,
}

impl<R: Read> Read for Recorder<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        let mut record = self.record.borrow_mut();
        match &mut *record {
            Some(bytes) if bytes.len() < RECORD_MAX => bytes.extend_from_slice(&buffer[..count]),
            _ => *record = None,
        }
        Ok(count)
    }
}

/// Blames the archive, not the node, if it ends within a member.
struct MemberReader<'a, R> {
    archive: &'a mut OvaReader<R>,
    reader: &'a Reader<'a>,
}

impl<R: Read> Read for MemberReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.archive.read(buffer).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => io::Error::other(self.reader.failure(Error::Truncated)),
            _ => error,
        })
    }
}

/// The name of a host's file beside the definition.
fn sibling(source: &Source) -> Option<&String> {
    match source {
        Source::Host(location) => location.sibling.as_ref(),
        _ => None,
    }
}

/// The first of `names` that the client has, or why it has none.
fn find(files: &mut dyn Files, names: &[String]) -> Result<Result<String, String>, Failure> {
    let mut why = "its file was not found".to_owned();
    for name in names {
        match files.open(name) {
            Ok(_) => return Ok(Ok(name.clone())),
            Err(failure) if failure.reason() == Reason::NotFound => why = failure.to_string(),
            Err(failure) => return Err(failure),
        }
    }
    Ok(Err(why))
}

fn not_found(key: &str, why: &str) -> Setting {
    let detail =
        format!("{why:.450}; give it with --disk {key}=PATH, or leave it out with --drop {key}");
    Setting::new(key, "", &detail)
}
