//! Copies between temporary directories, with ordinary and with hostile archives.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

use tar::{EntryType, Header};
use tempfile::TempDir;

use super::*;

const FILE: EntryType = EntryType::Regular;
const DIRECTORY: EntryType = EntryType::Directory;
const SYMLINK: EntryType = EntryType::Symlink;
const LINK: EntryType = EntryType::Link;

/// Each entry has a type, a path, and its data or its link's target. Paths are not checked.
fn archive(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for &(kind, path, text) in entries {
        let mut header = Header::new_gnu();
        let (target, data) = if kind == SYMLINK || kind == LINK { (text, "") } else { ("", text) };
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        header.as_old_mut().linkname[..target.len()].copy_from_slice(target.as_bytes());
        header.set_entry_type(kind);
        header.set_mode(0o6755);
        header.set_uid(4242);
        header.set_mtime(1000);
        header.set_size(data.len() as u64);
        header.set_cksum();
        archive.append(&header, data.as_bytes()).unwrap();
    }
    archive.into_inner().unwrap()
}

/// A directory with the empty directory `to`, and `outside/secret`.
struct Scene(TempDir);

impl Scene {
    fn new() -> Self {
        let scene = Self(TempDir::new().unwrap());
        fs::create_dir(scene.path("to")).unwrap();
        fs::create_dir(scene.path("outside")).unwrap();
        fs::write(scene.path("outside/secret"), "kept").unwrap();
        scene
    }

    fn path(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.path(path)).unwrap()
    }

    fn names(&self, directory: &str) -> String {
        let entries = fs::read_dir(self.path(directory)).unwrap();
        let mut names: Vec<String> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names.join(" ")
    }

    /// Copies as if the container had answered a request for `from` with `archive`.
    fn copy(&self, from: &str, to: &str, archive: &[u8]) -> io::Result<Skipped> {
        let destination = Destination::new(&self.path(to), own_name(from))?;
        let skipped = unpack::unpack(archive, &destination.staging()?)?;
        destination.commit().map(|()| skipped)
    }

    #[track_caller]
    fn assert_outside_is_untouched(&self) {
        assert_eq!([self.names(""), self.names("outside")], ["outside to", "secret"]);
        assert_eq!(self.read("outside/secret"), "kept");
        assert_eq!(self.path("outside/secret").metadata().unwrap().nlink(), 1);
    }
}

#[test]
fn a_colon_marks_a_container_unless_a_path_comes_before_it() {
    let remote = Place::Container { vm: "web".to_owned(), path: "/etc/a:b".to_owned() };
    assert_eq!([place("web:/etc/a:b"), place("web:etc/a:b")], [Ok(remote.clone()), Ok(remote)]);
    for local in ["./a:b", "/a:b", "dir/a:b", "file", "-"] {
        assert_eq!(place(local), Ok(Place::Local(local.into())));
    }
    assert!(["", "web:", ":/etc"].iter().all(|wrong| place(wrong).is_err()));
    assert!(super::super::parse("cp - web:/srv").is_ok());
}

#[test]
fn a_file_goes_into_a_directory_or_takes_the_name() {
    let (scene, file) = (Scene::new(), archive(&[(FILE, "chosen-by-the-container", "new")]));
    scene.copy("/etc/a", "to", &file).unwrap();
    scene.copy("/etc/a", "to/b", &file).unwrap();
    fs::write(scene.path("to/c"), "old").unwrap();
    scene.copy("/etc/a", "to/c", &file).unwrap();
    for wrong in ["to/missing/", "to/missing/d", "to/c/"] {
        assert!(scene.copy("/etc/a", wrong, &file).is_err(), "{wrong}");
    }
    assert_eq!([scene.names("to"), scene.read("to/c")], ["a b c", "new"]);
}

#[test]
fn errors_name_the_path_and_the_cause() {
    let scene = Scene::new();
    let (file, tree) = (archive(&[(FILE, "a", "new")]), archive(&[(DIRECTORY, "a/", "")]));
    for (to, sent, expected) in [
        ("nodir/", &file, "/nodir/ does not exist"),
        ("no/dir/x", &file, "/no/dir does not exist"),
        ("outside/secret", &tree, "/secret: cannot copy a directory onto a file"),
    ] {
        let error = scene.copy("/a", to, sent).unwrap_err().to_string();
        assert!(error.ends_with(expected), "{error}");
    }
    scene.assert_outside_is_untouched();
    let error = pack::plan(&scene.path("missing"), "/").unwrap_err().to_string();
    assert!(error.ends_with("/missing does not exist"), "{error}");
}

#[test]
fn a_directory_is_created_or_merged() {
    let scene = Scene::new();
    let tree = archive(&[(DIRECTORY, "d/", ""), (DIRECTORY, "d/s/", ""), (FILE, "d/s/f", "new")]);
    scene.copy("/d", "to/named/", &tree).unwrap();
    scene.copy("/d/", "to", &tree).unwrap();
    fs::write(scene.path("to/d/s/f"), "old").unwrap();
    fs::write(scene.path("to/d/s/own"), "").unwrap();
    scene.copy("/d", "to", &tree).unwrap();
    assert_eq!([scene.names("to/d/s"), scene.read("to/d/s/f")], ["f own", "new"]);
    scene.copy("/d/.", "to", &tree).unwrap();
    assert_eq!([scene.names("to"), scene.names("to/named")], ["d named s", "s"]);
    assert!(scene.copy("/d", "to/s/f", &tree).is_err(), "a directory replaces no file");
}

#[test]
fn nothing_is_written_outside_and_a_refused_archive_leaves_nothing() {
    let scene = Scene::new();
    let [outside, secret] = ["outside", "outside/secret"].map(|it| scene.path(it));
    let (outside, secret) = (outside.to_str().unwrap(), secret.to_str().unwrap());
    let top = (DIRECTORY, "d", "");
    for hostile in [
        vec![top, (FILE, "d/../../../outside/new", "x")],
        vec![top, (FILE, secret, "x")],
        vec![(DIRECTORY, "./", ""), (FILE, secret, "x")],
        vec![(DIRECTORY, "./", ""), (FILE, "../../../outside/new", "x")],
        vec![top, (FILE, "second-top", "x")],
        vec![top, (SYMLINK, "d/l", outside), (FILE, "d/l/new", "x")],
        vec![top, (SYMLINK, "d/l", secret), (FILE, "d/l", "x")],
        vec![(SYMLINK, "d", outside), (FILE, "d/new", "x")],
        vec![top, (LINK, "d/h", secret)],
        vec![top, (LINK, "d/h", "d/../../../outside/secret")],
        vec![top, (SYMLINK, "d/l", outside), (LINK, "d/h", "d/l/secret")],
        vec![(EntryType::Char, "d", "")],
        vec![],
    ] {
        assert!(scene.copy("/d", "to", &archive(&hostile)).is_err(), "{hostile:?}");
        assert_eq!(scene.names("to"), "", "{hostile:?}");
        scene.assert_outside_is_untouched();
    }
}

#[test]
fn links_in_the_destination_are_not_written_through() {
    let scene = Scene::new();
    let file = archive(&[(FILE, "f", "new")]);
    let tree = archive(&[(DIRECTORY, "l", ""), (FILE, "l/secret", "new")]);
    symlink("../outside", scene.path("to/l")).unwrap();
    assert!(scene.copy("/l", "to", &tree).is_err());
    assert!(scene.copy("/secret", "to/l", &file).is_err());
    symlink("../outside/secret", scene.path("to/soft")).unwrap();
    fs::hard_link(scene.path("outside/secret"), scene.path("to/hard")).unwrap();
    for name in ["soft", "hard"] {
        scene.copy(name, "to", &file).unwrap();
        assert_eq!(scene.read(&format!("to/{name}")), "new");
    }
    scene.assert_outside_is_untouched();
    scene.copy("/f", "to/l/", &file).unwrap();
    assert_eq!(scene.read("outside/f"), "new", "a trailing slash follows the link");
}

#[test]
fn privileges_and_special_files_are_dropped() {
    let scene = Scene::new();
    let tree = archive(&[
        (DIRECTORY, "d", ""),
        (FILE, "d/f", "x"),
        (LINK, "d/h", "d/f"),
        (EntryType::Block, "d/disk", ""),
        (EntryType::Fifo, "d/pipe", ""),
    ]);
    let skipped = scene.copy("/d", "to", &tree).unwrap();
    assert_eq!((skipped.count, skipped.first.as_str()), (2, "d/disk"));
    assert_eq!(scene.names("to/d"), "f h");
    let found = scene.path("to/d/f").metadata().unwrap();
    assert_eq!((found.mode() & 0o7100, found.nlink(), found.mtime()), (0o100, 2, 1000));
    assert_eq!(found.uid(), nix::unistd::geteuid().as_raw());
}

#[test]
fn a_cut_off_archive_keeps_the_old_file() {
    let scene = Scene::new();
    fs::write(scene.path("to/f"), "old").unwrap();
    let whole = archive(&[(FILE, "f", &"x".repeat(5000))]);
    assert!(scene.copy("/f", "to", &whole[..2048]).is_err());
    assert_eq!([scene.names("to"), scene.read("to/f")], ["f", "old"]);
}

#[test]
fn an_endless_name_is_refused() {
    let name = "n".repeat(2 << 20);
    let long = archive(&[(EntryType::GNULongName, "././@LongLink", &name), (FILE, "f", "")]);
    let error = Scene::new().copy("/f", "to", &long).unwrap_err();
    assert!(error.to_string().contains("1 MiB"), "{error}");
}

#[test]
fn the_contents_of_a_directory_go_to_the_destination_itself() {
    let scene = Scene::new();
    let paths = |from: &str, to: &str| -> Vec<String> {
        pack::plan(&scene.path(from), to).unwrap().into_iter().map(|it| it.path).collect()
    };
    assert_eq!(paths("to", "/srv/www/"), ["/srv/www/"]);
    assert_eq!(paths("to/.", "/srv/www/"), ["/srv/."]);
    assert_eq!(paths(".", "/"), ["/", "/"], "one for each entry");
    assert!(pack::plan(&scene.path("missing"), "/").is_err());
}

#[test]
fn a_packed_directory_belongs_to_root_and_unpacks_to_the_same() {
    let scene = Scene::new();
    let (long, large) = ("n".repeat(200), "\0".repeat(2 << 20) + "end");
    fs::write(scene.path("outside").join(&long), &large).unwrap();
    symlink("/nowhere", scene.path("outside/link")).unwrap();
    nix::unistd::mkfifo(&scene.path("outside/pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    fs::set_permissions(scene.path("outside/secret"), Permissions::from_mode(0o4600)).unwrap();
    for (from, top) in [("outside", "outside"), ("outside/.", "www")] {
        let (mut packed, mut skipped) = (Vec::new(), Skipped::default());
        let upload = pack::plan(&scene.path(from), "/srv/www").unwrap().remove(0);
        upload.pack(&mut packed, &mut skipped).unwrap();
        assert_eq!(skipped.count, 1);
        let mut read = tar::Archive::new(packed.as_slice());
        for (index, entry) in read.entries().unwrap().map(Result::unwrap).enumerate() {
            assert_eq!(entry.header().uid().unwrap(), 0);
            assert_eq!(entry.header().mode().unwrap() & 0o6000, 0);
            assert_eq!(entry.path().unwrap() == Path::new(top), index == 0);
        }
        scene.copy(from, "to", &packed).unwrap();
    }
    for copy in ["to", "to/outside"] {
        assert!(scene.read(&format!("{copy}/{long}")) == large);
        assert_eq!(scene.path(copy).join("link").read_link().unwrap(), Path::new("/nowhere"));
        assert_eq!(scene.path(copy).join("secret").metadata().unwrap().mode() & 0o7777, 0o600);
    }
}
