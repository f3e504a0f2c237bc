"""Stand-in packages, and real apt and dpkg on a temporary root."""

import subprocess
import tempfile
from pathlib import Path

DEPLOY = Path(__file__).resolve().parents[2] / "deploy"


def call(*command, **options):
    return subprocess.run([str(word) for word in command], text=True, stdin=subprocess.DEVNULL,
                          stdout=subprocess.PIPE, stderr=subprocess.STDOUT, **options)


def ok(done):
    assert done.returncode == 0, done.stdout
    return done.stdout


def refused(done, *words):
    assert done.returncode != 0 and all(word in done.stdout for word in words), done.stdout
    return done.stdout


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)


def build(directory, name, version, files=None, architecture="amd64", control="Description: stand-in\n"):
    tree = Path(tempfile.mkdtemp(dir=directory)) / "package"
    for path, text in (files or {f"usr/share/{name}": version}).items():
        write(tree / path, text)
    write(tree / "DEBIAN/control",
          f"Package: {name}\nVersion: {version}\nArchitecture: {architecture}\nMaintainer: test\n{control}")
    (tree / "DEBIAN").chmod(0o755)
    ok(call("dpkg-deb", "-Znone", "--build", tree))
    return tree.with_suffix(".deb")


class Machine:
    """Uses none of this machine's apt configuration. Programs in `root`/bin come first."""

    def __init__(self, root):
        self.root = root
        for directory in ("etc/apt/apt.conf.d", "etc/apt/preferences.d", "var/cache/apt", "var/log/apt"):
            (root / directory).mkdir(parents=True)
        write(root / "var/lib/dpkg/status", "")
        write(root / ".dpkg.cfg", "log /dev/null\n")
        write(root / "apt.conf", f'Dir "{root}"; Dir::State::Status "{root}/var/lib/dpkg/status";\n'
              f'DPkg::Options {{ "--root={root}"; }}; DPkg::Path "{root}/bin:/usr/sbin:/usr/bin:/sbin:/bin";\n'
              'DPkg::Use-Pty "false"; APT::Sandbox::User "root"; Acquire::Retries "0";\n')
        self.env = {"PATH": f"{root}/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME": str(root), "DPKG_ROOT": str(root),
                    "APT_CONFIG": str(root / "apt.conf"), "TMPDIR": str(root),
                    "DPKG_FORCE": "script-chrootless,not-root,downgrade,unsafe-io"}

    def run(self, *command):
        return call(*command, env=self.env)

    def apt(self, *arguments):
        return self.run("apt-get", "--yes", *arguments)

    def read(self, path):
        return (self.root / path).read_text()
