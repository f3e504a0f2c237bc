//! Images from a URL and from the catalogue, against a server on loopback.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex};

use super::create::{create, ctl, disk, images};
use super::rig::{Node, can_run, ran};

/// The server closes the first response for an image after so many bytes.
const CUT: usize = 300_000;

/// Serves one disk image under every name, and `sums` as `SHA512SUMS`. A path that begins with
/// `/moved` is redirected, one with `/whole` ignores ranges, and one with `/changing` has a new
/// version after the cut.
struct Server {
    url: String,
    sums: Arc<Mutex<String>>,
    /// The path and the first requested byte of each request for the image.
    requests: Arc<Mutex<Vec<(String, usize)>>>,
}

impl Server {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let this = Self { url, sums: Arc::default(), requests: Arc::default() };
        let twin =
            Self { url: String::new(), sums: this.sums.clone(), requests: this.requests.clone() };
        std::thread::spawn(move || listener.incoming().for_each(|it| twin.answer(&it.unwrap())));
        this
    }

    fn answer(&self, mut stream: &TcpStream) {
        let lines = BufReader::new(stream).lines().map(Result::unwrap);
        let lines: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let path = lines[0].split(' ').nth(1).unwrap();
        let range = lines.iter().find_map(|line| line.strip_prefix("Range: bytes="));
        let from: usize = range.map_or(0, |range| range.trim_end_matches('-').parse().unwrap());
        let (head, mut body) = if let Some(target) = path.strip_prefix("/moved") {
            (format!("302 Found\r\nLocation: {target}"), b"moved".to_vec())
        } else if path.ends_with("/SHA512SUMS") {
            ("200 OK".to_owned(), self.sums.lock().unwrap().clone().into_bytes())
        } else if path.starts_with("/missing") {
            ("404 Not Found".to_owned(), b"not found".to_vec())
        } else {
            self.requests.lock().unwrap().push((path.to_owned(), from));
            let (disk, version) = (disk(), if path.starts_with("/changing") { from } else { 0 });
            let (status, start) = match from == 0 || path.starts_with("/whole") {
                true => ("200 OK".to_owned(), 0),
                false => {
                    let range = format!("{from}-{}/{}", disk.len() - 1, disk.len());
                    (format!("206 Partial Content\r\nContent-Range: bytes {range}"), from)
                }
            };
            (format!("{status}\r\nETag: \"{version}\""), disk[start..].to_vec())
        };
        let head = format!(
            "HTTP/1.1 {head}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        if from == 0 {
            body.truncate(CUT);
        }
        // The node hangs up on a response that it refuses.
        let _ = stream.write_all(&[head.into_bytes(), body].concat());
    }

    fn take_requests(&self) -> Vec<(String, usize)> {
        std::mem::take(&mut *self.requests.lock().unwrap())
    }
}

fn checksum(node: &Node, program: &str) -> String {
    let line = ran(Command::new(program).arg(node.write("published", &disk()))).good();
    line.split(' ').next().unwrap().to_owned()
}

#[test]
fn a_download_follows_redirects_and_resumes() {
    if !can_run("a_download_follows_redirects_and_resumes") {
        return;
    }
    let (node, server) = (Node::first(""), Server::start());
    let import = |path: &str, flags: &str| {
        ctl(&node, &format!("image import {}{path} --pool shared {flags}", server.url))
    };
    let before = images(&node);
    let missing = import("/missing/a.raw?token=secret", "");
    missing.refused(4, &["404"]);
    assert!(!missing.stderr.contains("secret"), "{missing:?}");
    import("/changing/a.raw", "").refused(4, &["may have changed"]);
    let (right, wrong) = (checksum(&node, "sha256sum"), "0".repeat(64));
    import("/a.raw", &format!("--sha256 {wrong}")).refused(4, &["wrong checksum", &right]);
    assert_eq!(images(&node), before);
    server.take_requests();

    import("/moved/a.raw", "--name a.raw").good();
    assert_eq!(server.take_requests(), [("/a.raw".to_owned(), 0), ("/a.raw".to_owned(), CUT)]);
    import("/whole/b.raw", "--name b.raw").good();
    import("/changing/c.raw", &format!("--name c.raw --sha256 {right}")).good();
    create(&node, &format!("d --image {}/moved/any.img", server.url)).good();
    for name in ["a", "b", "c", "d"] {
        assert!(fs::read(node.path(&format!("shared/{name}.raw"))).unwrap() == disk(), "{name}");
    }
}

#[test]
fn a_catalogue_image_is_verified_and_downloaded_once() {
    if !can_run("a_catalogue_image_is_verified_and_downloaded_once") {
        return;
    }
    let (node, server) = (Node::first(""), Server::start());
    let mirror = format!("[mirrors]\n\"https://\" = \"{}/moved/\"\n", server.url);
    node.write("mirror.toml", mirror.as_bytes());
    ctl(&node, "config put catalogue.toml -f mirror.toml").good();
    // Nothing below may reach a distribution's server.
    let listed = ctl(&node, "image catalogue -o json").json();
    let entries = listed["images"].as_array().unwrap();
    assert!(entries.iter().any(|entry| entry["name"] == "debian-13"), "{listed}");
    assert!(entries.iter().all(|entry| entry["url"].as_str().unwrap().starts_with(&server.url)));
    let publish = |digest: &str| {
        *server.sums.lock().unwrap() = format!("{digest}  debian-13-generic-amd64.qcow2\n");
    };

    let before = images(&node);
    create(&node, "web --image debain-13").refused(3, &["debain-13", "debian-13"]);
    create(&node, "web --image debian-13 --dry-run").good();
    create(&node, "web --image debian-13").refused(4, &["SHA512SUMS", "has no SHA-256"]);
    assert_eq!(server.take_requests(), []);
    publish(&"0".repeat(128));
    create(&node, "web --image debian-13").refused(4, &["wrong checksum"]);
    assert_eq!(images(&node), before);

    let digest = checksum(&node, "sha512sum");
    publish(&digest);
    create(&node, "web --image debian-13").good();
    server.take_requests();
    create(&node, "db --image debian-13").good();
    assert_eq!(server.take_requests(), []);
    let cached = format!("shared/cache-{}-debian-13.raw", &digest[..16]);
    for image in ["shared/web.raw", "shared/db.raw", &cached] {
        assert!(fs::read(node.path(image)).unwrap() == disk(), "{image}");
    }
    ctl(&node, &format!("vm set db disks[0].image={cached}")).refused(4, &["cached download"]);

    // A new build has another checksum, so the cached one is not taken for it.
    publish(&"1".repeat(128));
    create(&node, "new --image debian-13").refused(4, &["wrong checksum"]);
}
