//! New images. Each has a hidden name until it is complete.

use std::fs::File;
use std::sync::LazyLock;

use super::client::Client;
use super::kernel::{self, Mapping};
use super::{FEATURES, ID_KEY, Result, writers};
use crate::block::{Context, Hint, Staged};
use crate::{Creator, StorageError};

/// Tells this agent's hidden images from those that an earlier agent of this node left.
static THIS_AGENT: LazyLock<String> = LazyLock::new(random);

fn random() -> String {
    uuid::Uuid::new_v4().simple().to_string().chars().take(12).collect()
}

fn node_prefix(context: &Context) -> String {
    let cluster = context.cluster.cluster_id().chars().filter(char::is_ascii_alphanumeric);
    format!(".holdfast-{}-{}-", cluster.take(12).collect::<String>(), context.me())
}

/// An image under a hidden name. Dropping it deletes the image, unless it was published.
#[derive(Debug)]
struct Hidden {
    client: Client,
    name: String,
    id: String,
    mapping: Option<Mapping>,
    is_published: bool,
}

impl Hidden {
    fn new(client: Client, hint: &Hint) -> Self {
        let name = format!("{}{}-{}", node_prefix(&client.context), *THIS_AGENT, random());
        Self { client, name, id: Creator::new_id(hint.creator), mapping: None, is_published: false }
    }

    fn unmap(&self) -> Result<()> {
        let Some(mapping) = &self.mapping else { return Ok(()) };
        if kernel::unmap(mapping)? {
            return Ok(());
        }
        let device = mapping.device();
        Err(self.client.context.unavailable(format!("{} is still open", device.display())))
    }

    fn publish(&mut self, name: &str) -> Result<()> {
        self.unmap()?;
        let (from, to) = (self.client.image(&self.name), self.client.image(name));
        self.client.rbd(&["image-meta", "set", &from, ID_KEY, &self.id])?;
        if self.client.rbd_unless(libc::EEXIST, &["rename", &from, &to])?.is_none() {
            return Err(StorageError::Exists(self.client.context.reference(name)));
        }
        self.is_published = true;
        writers::note_new(&self.client.context, name);
        Ok(())
    }
}

impl Drop for Hidden {
    fn drop(&mut self) {
        if !self.is_published
            && let Err(error) = self.unmap().and_then(|()| self.client.remove(&self.name))
        {
            let image = self.client.image(&self.name);
            tracing::warn!("the unfinished image {image} stays until the agent restarts: {error}");
        }
    }
}

#[derive(Debug)]
struct StagedImage {
    /// First, so that it is closed before the image is unmapped.
    file: File,
    hidden: Hidden,
    name: String,
}

impl Staged for StagedImage {
    fn file(&self) -> &File {
        &self.file
    }

    fn commit(self: Box<Self>) -> Result<()> {
        let Self { file, mut hidden, name } = *self;
        let synced = file.sync_all();
        drop(file);
        synced.map_err(StorageError::io("syncing", hidden.client.image(&name)))?;
        hidden.publish(&name)
    }
}

pub(super) fn begin(
    client: Client,
    name: &str,
    size_bytes: u64,
    hint: &Hint,
) -> Result<Box<dyn Staged>> {
    let mut hidden = Hidden::new(client, hint);
    let (size, image) = (format!("--size={size_bytes}B"), hidden.client.image(&hidden.name));
    hidden.client.rbd(&["create", FEATURES[0], FEATURES[1], &size, &image])?;
    let mapping = kernel::map(&hidden.client, &hidden.name, false)?;
    let device = hidden.mapping.insert(mapping).device();
    let file = File::options().read(true).write(true).open(&device);
    let file = file.map_err(StorageError::io("opening", device))?;
    Ok(Box::new(StagedImage { file, hidden, name: name.to_owned() }))
}

/// Clones a snapshot without copying it. The clone of a clone is flattened, because the kernel limits
/// the length of a chain of parents.
pub(super) fn clone(
    client: Client,
    name: &str,
    tag: &str,
    new: &str,
    flatten: bool,
    hint: &Hint,
) -> Result<()> {
    let mut hidden = Hidden::new(client, hint);
    let (from, to) = (hidden.client.snapshot(name, tag), hidden.client.image(&hidden.name));
    // With format 2, the snapshot and its image can be deleted before the clone.
    let format = "--rbd-default-clone-format=2";
    hidden.client.rbd(&["clone", format, FEATURES[0], FEATURES[1], &from, &to])?;
    if flatten {
        hidden.client.rbd_slowly(&["flatten", "--no-progress", &to])?;
    }
    hidden.publish(new)
}

/// Deletes those of the pool's `images` that an earlier agent of this node did not finish.
pub(super) fn delete_abandoned(client: &Client, images: &[String]) {
    let prefix = node_prefix(&client.context);
    let is_abandoned = |image: &&String| {
        image.strip_prefix(&prefix).is_some_and(|rest| !rest.starts_with(THIS_AGENT.as_str()))
    };
    for image in images.iter().filter(is_abandoned) {
        let mappings = kernel::mappings(&client.context.name);
        let mut of_image = mappings.iter().filter(|mapping| mapping.image == *image);
        let unmapped = of_image.try_for_each(|mapping| kernel::unmap(mapping).map(drop));
        if let Err(error) = unmapped.and_then(|()| client.remove(image)) {
            tracing::warn!("cannot delete the unfinished image {}: {error}", client.image(image));
        }
    }
}
