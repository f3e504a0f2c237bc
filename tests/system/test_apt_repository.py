"""deploy/repo, with real apt against a web server on loopback."""

import os
import re
import shutil
import tempfile
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from debs import DEPLOY, Machine, build, call, ok, refused

KEYRING = "holdfast-archive-keyring"
SOURCES = "etc/apt/sources.list.d/holdfast.sources"


class Gpg:
    def __init__(self, home):
        self.env = {**os.environ, "GNUPGHOME": home}

    def __call__(self, *arguments):
        return ok(call("gpg", "--batch", "--passphrase", "", *arguments, env=self.env))

    def create(self, user, *options, usage="sign", expiry="never"):
        said = self("--status-fd", "1", *options, "--quick-generate-key", user, "ed25519", usage, expiry)
        return re.search(r"KEY_CREATED \w (\w+)", said)[1]


@pytest.fixture(scope="module")
def gpg():
    # Not pytest's directory: the path of the agent's socket has at most 107 bytes.
    with tempfile.TemporaryDirectory(prefix="hf-") as home:
        gpg = Gpg(home)
        gpg.create("operator@example.com")
        yield gpg
        call("gpgconf", "--kill", "all", env=gpg.env)


class Handler(SimpleHTTPRequestHandler):
    def send_head(self):
        # The tests publish several times in one second.
        del self.headers["If-Modified-Since"]
        return super().send_head()


class Site:
    def __init__(self, directory, url, gpg):
        self.root, self.url, self.gpg = directory / "site", url, gpg
        self.build = partial(build, directory)
        self.node = Machine(directory / "node")

    def publish(self, *arguments, key="operator@example.com"):
        return call(DEPLOY / "repo", "--key", key, self.root, *arguments, env=self.gpg.env)

    def start(self, *packages, **options):
        ok(self.publish("--url", self.url, *packages, **options))
        ok(self.node.apt("install", self.root / f"{KEYRING}.deb"))
        # apt does not look for the key below its `Dir`.
        sources = self.node.read(SOURCES).replace("Signed-By: ", f"Signed-By: {self.node.root}")
        (self.node.root / SOURCES).write_text(sources)

    def update(self):
        return self.node.apt("update", "--error-on=any")

    def files(self):
        return {path: path.read_bytes() for path in self.root.rglob("*") if path.is_file()}


@pytest.fixture
def site(tmp_path, gpg):
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(Handler, directory=tmp_path / "site")) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield Site(tmp_path, f"http://127.0.0.1:{server.server_port}", gpg)
        finally:
            server.shutdown()


def test_apt_installs_upgrades_and_goes_back(site):
    node = site.node
    site.start(site.build("holdfast", "1.0"), site.build("guest", "1:2~rc+1", architecture="all"))
    ok(site.update())
    ok(node.apt("install", "holdfast", "guest"))
    assert (node.read("usr/share/holdfast"), node.read("usr/share/guest")) == ("1.0", "1:2~rc+1")

    assert f"{KEYRING} 2" not in ok(site.publish(site.build("holdfast", "1.1")))
    ok(site.update())
    ok(node.apt("upgrade"))
    assert node.read("usr/share/holdfast") == "1.1"
    ok(node.apt("install", "--allow-downgrades", "holdfast=1.0"))
    assert node.read("usr/share/holdfast") == "1.0"

    ok(site.publish("--withdraw", "holdfast=1.1"))
    ok(site.update())
    refused(node.apt("install", "holdfast=1.1"), "not found")
    refused(site.publish(site.build("holdfast", "1.1", {"other": ""})), "higher version")


def test_a_client_with_the_previous_release_file_gets_its_indexes(site):
    site.start(site.build("holdfast", "1.0"))
    release = site.root / "dists/stable/InRelease"
    previous = release.read_bytes()
    ok(site.publish(site.build("holdfast", "1.1")))
    release.write_bytes(previous)
    ok(site.update())
    ok(site.node.apt("install", "holdfast"))
    assert site.node.read("usr/share/holdfast") == "1.0"


def test_apt_refuses_an_altered_package_and_it_is_never_signed(site):
    original = site.build("holdfast", "1.0", {"usr/share/holdfast": "good"})
    site.start(original)
    file = site.root / "pool/main/holdfast/holdfast_1.0_amd64.deb"
    file.write_bytes(file.read_bytes().replace(b"good", b"evil"))
    ok(site.update())
    refused(site.node.apt("install", "holdfast"), "Hash Sum mismatch")
    refused(site.publish(), f"{file} is missing or has changed")
    ok(site.publish(original))
    ok(site.node.apt("install", "holdfast"))
    assert site.node.read("usr/share/holdfast") == "good"


def test_apt_refuses_an_altered_index_and_it_is_never_signed(site):
    site.start(site.build("holdfast", "1.0"))
    for path, data in site.files().items():
        if "binary-amd64" in path.parts:
            # In the gzip header this is the time stamp, so the file still unpacks.
            path.write_bytes(data[:4] + b"X" + data[5:])
    refused(site.update(), "Hash Sum mismatch")
    refused(site.publish(), "does not match its signature")

    release = site.root / "dists/stable/InRelease"
    release.write_text(release.read_text().replace("Label: Holdfast", "Label: Another"))
    assert re.search("BADSIG|not signed", refused(site.update()))
    refused(site.publish(), "InRelease is damaged")


def test_a_missing_index_is_refused_with_a_remedy_that_works(site):
    package = site.build("holdfast", "1.0")
    ok(site.publish("--url", site.url, package))
    shutil.rmtree(site.root / "dists/stable/main/binary-amd64/by-hash")
    refused(site.publish(), "is missing", "from a backup", "add all packages again with --url")
    shutil.rmtree(site.root / "dists")
    assert "holdfast 1.0" in ok(site.publish("--url", site.url, package))


def test_a_refused_withdrawal_lists_the_versions(site):
    ok(site.publish("--url", site.url, site.build("holdfast", "1.0"), site.build("guest", "1.1")))
    refused(site.publish("--withdraw", "holdfast=1.1"), "cannot withdraw", "guest=1.1", "holdfast=1.0")
    refused(site.publish("--withdraw", f"{KEYRING}=1"), "cannot withdraw")
    assert ok(site.publish("--withdraw", "holdfast=1.0", "--withdraw", "guest=1.1")).strip() == f"{KEYRING} 1 all"


def test_a_refused_run_changes_nothing(site, gpg, tmp_path):
    first = site.build("holdfast", "1.0")
    refused(site.publish(first), "needs --url")
    ok(site.publish("--url", site.url, first))
    ok(site.publish(first))
    before, good = site.files(), site.build("holdfast", "1.1")
    for version, architecture in ("1.0", "amd64"), ("0:1.0-0", "all"), ("1.1", "amd64"):
        changed = site.build("holdfast", version, {"other": ""}, architecture)
        refused(site.publish(good, changed), f"already has holdfast {version} with other contents")
    truncated = Path(shutil.copy(good, tmp_path))
    os.truncate(truncated, truncated.stat().st_size - 9000)
    refused(site.publish(truncated), "not a complete Debian package")
    refused(site.publish(tmp_path / "none.deb"), "No such file")

    twins = [gpg.create(f"twin{number}@example.com") for number in (1, 2)]
    expired = gpg.create("old@example.com", "--faked-system-time", "20200101T000000", expiry="1d")
    refused(site.publish(good, key="nobody"), "no secret key 'nobody'")
    refused(site.publish(good, key="twin"), "matches 2 keys", *twins)
    refused(site.publish(good, key=expired), "has expired")
    refused(site.publish(good, key=gpg.create("cert@example.com", usage="cert")), "cannot sign")
    refused(site.publish(good, key=twins[0]), "another key")
    inside = {**gpg.env, "GNUPGHOME": str(site.root / ".gnupg")}
    refused(call(DEPLOY / "repo", "--key", "operator", site.root, env=inside), "would publish the secret key")
    assert site.files() == before


def test_nodes_get_a_new_subkey_before_it_signs(site, gpg):
    key = gpg.create("rotating@example.com", usage="cert")
    gpg("--quick-add-key", key, "ed25519", "sign", "30d")
    site.start(key=key)
    assert "expires within" in ok(site.publish(key=key))
    first = re.findall(r"^fpr:+(\w+):", gpg("--with-colons", "--list-keys", key), re.MULTILINE)[1]
    gpg("--quick-add-key", key, "ed25519", "sign", "never")
    assert f"{KEYRING} 2" in ok(site.publish(key=key))
    ok(site.update())
    ok(site.node.apt("upgrade"))

    gpg("--yes", "--delete-secret-keys", f"{first}!")
    ok(site.publish(site.build("holdfast", "1.0"), key=key))
    ok(site.update())
    ok(site.node.apt("install", "holdfast"))
