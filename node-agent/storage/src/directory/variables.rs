//! The images in which UEFI firmware keeps a VM's variables. Such a one begins as a copy of what comes with the
//! firmware; from then on it is treated as the VM's disks are.

use std::fs;
use std::path::{Path, PathBuf};

use super::Directory;
use crate::driver::Volumes;
use crate::{ImageKind, StorageError};

pub(super) fn ensure(
    pool: &Directory,
    name: &str,
    template: &Path,
) -> Result<PathBuf, StorageError> {
    let new = fs::read(template).map_err(StorageError::io("reading", template))?;
    let path = match pool.existing(name) {
        Err(StorageError::MissingImage { .. }) => create(pool, name, &new)?,
        known => known?,
    };
    let found = fs::metadata(&path).map_err(StorageError::io("reading", &path))?;
    let (found_bytes, wanted_bytes) = (found.len(), new.len() as u64);
    if found_bytes != wanted_bytes {
        let image = pool.reference(name);
        return Err(StorageError::OtherVariables { image, path, found_bytes, wanted_bytes });
    }
    Ok(path)
}

fn create(pool: &Directory, image: &str, content: &[u8]) -> Result<PathBuf, StorageError> {
    let mut import = pool.import(image, None)?;
    import.write(content)?;
    import.publish(ImageKind::Disk)?;
    pool.existing(image)
}

#[cfg(test)]
mod tests {
    use proto_types::record::{PoolKind, PoolRecord};

    use super::*;
    use crate::Pools;

    #[test]
    fn they_begin_as_the_firmwares_own_and_stay_the_vms() {
        let folder = tempfile::tempdir().unwrap();
        let (template, pool) = (folder.path().join("vars.fd"), folder.path().join("pool"));
        fs::write(&template, [7; 4096]).unwrap();
        let path = pool.to_str().unwrap().to_owned();
        let record = PoolRecord { name: "p".parse().unwrap(), kind: PoolKind::LocalDir, path };
        let pools = Pools::new(vec![record]);
        let ensure = || pools.ensure_variables("p/web.efivars", &template);
        let path = ensure().unwrap();
        assert_eq!(fs::read(&path).unwrap(), [7; 4096]);
        fs::write(&path, [8; 4096]).unwrap();
        assert_eq!(ensure().unwrap(), path);
        assert_eq!(fs::read(&path).unwrap(), [8; 4096]);
        // Its firmware was replaced by one of another build; or a migration was cut off.
        for bytes in [8192, 4097] {
            fs::write(&path, vec![8; bytes]).unwrap();
            let error = ensure().unwrap_err().to_string();
            assert!(
                error.contains("p/web.efivars") && error.contains("rename that file"),
                "{error}"
            );
        }
    }
}
