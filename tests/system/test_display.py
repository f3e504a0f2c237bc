"""The graphical console of a real guest (display.s), through REST, the CLI, vncdotool and Chromium."""

import io
import json
import stat
import subprocess
from contextlib import contextmanager

import pytest
import websocket
from cluster import HERE, LIMIT, PROGRAMS, run, wait
from PIL import Image
from playwright.sync_api import expect
from test_access import closed_with, connect

SIZE = (320, 200)
FIRST_COLOUR = (0, 0, 0x80)
CTRL_ALT_DEL = "1d 38 e0 53 e0 d3 b8 9d"


class Guest:
    """A VM on n2. Requests enter at n1, so they are forwarded."""

    def __init__(self, cluster, name):
        self.cluster, self.name, self.path = cluster, name, f"/api/v1/vms/{name}"
        document = (f'name = "{name}"\ncpus = 1\nmemory = "64MiB"\ntags = ["{name}"]\n'
                    'machine = "q35"\ndisplay = "vga"\n'
                    '[boot]\nfirmware = "shared/display.bin"\n')
        cluster.ctl("vm", "create", "-", "--node", "n2", "--start", stdin=document)
        wait("the guest paints its screen", lambda: self.colour() == FIRST_COLOUR)

    def colour(self):
        answer = self.cluster.admin.get(self.path + "/screenshot")
        return answer.ok and Image.open(io.BytesIO(answer.content)).getpixel((10, 10))

    def received(self, scancodes):
        """Waits until the guest has read exactly these bytes from the keyboard, on its current node."""
        def log():
            return self.cluster.ctl("vm", "log", self.name).stdout.strip()
        wait(f"the guest reads {scancodes}", lambda: len(log()) >= len(scancodes))
        assert log() == scancodes

    def migrate(self):
        self.cluster.ctl("vm", "migrate", self.name, "n3")

    @contextmanager
    def vnc(self, *flags):
        command = [PROGRAMS / "clusterctl", "vm", "vnc", self.name, "-o", "json", *flags]
        with subprocess.Popen(command, env=self.cluster.nodes[0].environment(), stdout=subprocess.PIPE) as process:
            try:
                yield json.loads(process.stdout.readline())
            finally:
                process.terminate()
        assert process.returncode == 0


@pytest.fixture(scope="module")
def firmware(machines):
    built = machines.folder / "display.bin"
    run("as", "--32", HERE / "display.s", "-o", built.with_suffix(".o"))
    run("ld", "-m", "elf_i386", "-Ttext=0", "-e0", "--oformat=binary", built.with_suffix(".o"), "-o", built)
    machines.ctl("image", "import", built, "--pool", "shared", "--kind", "firmware")


@pytest.fixture
def guest(machines, firmware, request):
    made = Guest(machines, "vm-" + request.node.name.replace("_", "-")[-20:].strip("-"))
    yield made
    machines.ctl("vm", "stop", made.name)


def vncdo(server, *words):
    command = ["vncdo", "--timeout", "30", "-s", server, *map(str, words)]
    return subprocess.run(command, capture_output=True, timeout=LIMIT)


def picture(file):
    with Image.open(file) as image:
        return image.size, [colour for _, colour in image.convert("RGB").getcolors()]


def test_the_cli_sends_keys_and_takes_screenshots(machines, guest, tmp_path):
    machines.ctl("vm", "send-keys", guest.name, "--text", "aB", "ctrl-alt-delete")
    machines.ctl("vm", "send-keys", guest.name, "--text-file", "-", stdin="q\r\n")
    typed = f"1e 9e 2a 30 b0 aa {CTRL_ALT_DEL} 10 90 1c 9c"
    guest.received(typed)
    wait("the guest paints the last key", lambda: guest.colour() == (0x1c, 18, 0x80))
    saved = machines.json("vm", "screenshot", guest.name, tmp_path / "screen.png")
    assert (saved["width"], saved["height"]) == SIZE
    assert picture(saved["file"]) == (SIZE, [(0x1c, 18, 0x80)])
    assert machines.admin.get(guest.path + "/screenshot").headers["content-type"] == "image/png"

    for words, cause in [(["a", "bogus"], "unknown key"), (["--text", "caf\u00e9"], "character 4"),
                         (["--text", "a" * 4097], "4096"), (["--text", ""], "no keys")]:
        refused = machines.ctl("vm", "send-keys", guest.name, *words, check=False)
        assert refused.returncode == 2 and cause in refused.stderr, refused.stderr
    guest.received(typed)

    # The layout changes while the VM runs. German has z on the key of y, @ on AltGr+q, and a dead key for é.
    machines.ctl("vm", "set", guest.name, "--keyboard", "de")
    refused = machines.admin.post(guest.path + "/send-keys", json={"text": "hunter\u00f1"})
    assert refused.status_code == 400 and "character 7" in refused.text and "hunter" not in refused.text
    machines.ctl("vm", "send-keys", guest.name, "--text", "z@\u00e9")
    machines.ctl("vm", "send-keys", guest.name, "--keyboard", "fr", "ctrl-a")
    guest.received(typed + " 15 95 e0 38 10 90 e0 b8 0d 8d 12 92 1d 10 90 9d")


def test_a_vm_that_is_stopped_or_has_no_display_is_refused(machines):
    machines.create_vm("plain", node="n2")
    for cause in ["is not running", "without a display"]:
        for words in [["vnc", "plain"], ["screenshot", "plain"], ["send-keys", "plain", "a"]]:
            refused = machines.ctl("vm", *words, check=False)
            assert refused.returncode == 4 and cause in refused.stderr, refused.stderr
        machines.ctl("vm", "start" if cause == "is not running" else "stop", "plain")


def test_a_vnc_viewer_needs_the_password_and_follows_a_migration(guest, tmp_path):
    shot = tmp_path / "screen.png"
    with guest.vnc() as listener:
        assert listener["address"].startswith("127.0.0.1:")
        server = listener["address"].replace(":", "::")
        vncdo(server, "-p", "00000000", "key", "x", "capture", shot)
        assert not shot.exists()
        vncdo(server, "-p", listener["password"], "key", "a")
        guest.received("1e 9e")
        guest.migrate()
        vncdo(server, "-p", listener["password"], "capture", shot, "key", "b")
        assert picture(shot) == (SIZE, [(0x1e, 2, 0x80)])
        guest.received("30 b0")


def test_a_unix_socket_is_private_and_needs_no_password(machines, guest, tmp_path):
    path = machines.folder / "vnc.sock"
    with guest.vnc("--unix", path):
        assert stat.S_IMODE(path.stat().st_mode) == 0o600
        vncdo(path, "capture", tmp_path / "screen.png")
        assert picture(tmp_path / "screen.png") == (SIZE, [FIRST_COLOUR])
    assert not path.exists()


def test_access_follows_roles_and_grants_and_is_recorded(machines, guest):
    path = f"/vms/{guest.name}/display"

    def token(user, name):
        secret = machines.token(user, name)
        with machines.api(secret) as api:
            wait("the user sees the VM", lambda: api.get(guest.path).ok)
        return secret

    def session(secret):
        socket = connect(machines, path, secret)
        assert socket.recv_data() == (websocket.ABNF.OPCODE_BINARY, b"RFB 003.008\n")
        return socket

    machines.user("vera", "viewer")
    viewer = token("vera", "test")
    assert closed_with(connect(machines, path, viewer)) == 403
    assert machines.api(viewer).get(guest.path + "/screenshot").status_code == 403
    assert machines.api(viewer).post(guest.path + "/send-keys", json={"keys": ["x"]}).status_code == 403

    machines.user("ann")
    machines.put("access/users/ann.toml", f'grants = [{{ role = "operator", tag = "{guest.name}" }}]\n')
    first = token("ann", "first")
    machines.api(first).post(guest.path + "/send-keys", json={"text": "qwe"}).raise_for_status()
    guest.received("10 90 11 91 12 92")
    socket = session(first)

    def recorded(user):
        entries = machines.admin.get("/api/v1/audit", params={"user": user}).json()["entries"]
        return {(it["call"], it["subject"], it["outcome"]) for it in entries if it["call"].startswith("Displays.")}
    calls = ["Displays.ConnectDisplay", "Displays.SendKeys", "Displays.Screenshot"]
    wait("the open session is recorded", lambda: recorded("ann") == {(it, guest.name, "ok") for it in calls[:2]})
    assert {(call, outcome) for call, _, outcome in recorded("vera")} == {(it, "refused") for it in calls}

    machines.ctl("user", "token", "revoke", "ann", "first")
    assert closed_with(socket) == 401
    second = token("ann", "second")
    socket = session(second)
    machines.admin.patch(f"/api/v1/documents/vms%2F{guest.name}.toml", json={"tags": []}).raise_for_status()
    assert closed_with(socket) == 403
    assert machines.api(second).get(guest.path + "/screenshot").status_code == 404


def test_the_browser_types_scales_and_reconnects(machines, guest, ui):
    # noVNC logs an attempt that comes before the migration has ended.
    ui.allow("Failed when connecting: Connection closed")
    scripts = []
    ui.page.on("request", lambda request: scripts.append(request.url))
    page = ui.log_in(path=f"/vms/{guest.name}")
    tab = page.get_by_role("navigation", name="Sections").get_by_role("link", name="Display")
    expect(tab).to_be_visible()
    assert not any("novnc" in url for url in scripts)
    tab.click()
    canvas = page.get_by_role("group", name=f"Display of {guest.name}").locator("canvas")

    def shows(colour):
        pixel = "canvas => [...canvas.getContext('2d').getImageData(10, 10, 1, 1).data.slice(0, 3)]"
        wait(f"the canvas shows {colour}", lambda: tuple(canvas.evaluate(pixel)) == colour)

    shows(FIRST_COLOUR)
    assert any("novnc" in url for url in scripts)
    ui.check("vm-display")
    assert canvas.bounding_box()["width"] > SIZE[0]
    page.get_by_label("Scale to fit").uncheck()
    wait("the picture has its own size", lambda: canvas.bounding_box()["width"] == SIZE[0])

    page.get_by_role("button", name="Paste text…").click()
    page.get_by_role("dialog").get_by_role("textbox", name="Text").fill("Z")
    page.get_by_label("Keyboard layout of the guest").select_option("de")
    page.get_by_role("button", name="Type", exact=True).click()
    expect(page.get_by_role("dialog")).to_be_hidden()
    page.get_by_role("button", name="Ctrl-Alt-Del").click()
    page.keyboard.press("a")
    guest.received(f"2a 15 95 aa {CTRL_ALT_DEL} 1e 9e")
    shows((0x1e, 14, 0x80))

    guest.migrate()
    machines.ctl("vm", "send-keys", guest.name, "b")
    shows((0x30, 16, 0x80))
    expect(page.get_by_text("on n3", exact=True)).to_be_visible()
    expect(page.get_by_role("status").get_by_text("Connected", exact=True)).to_be_visible()
    expect(canvas).to_be_focused()
    page.keyboard.press("c")
    guest.received("30 b0 2e ae")
    page.keyboard.press("Control+]")
    expect(canvas).not_to_be_focused()


def test_the_browser_offers_a_viewer_no_display(machines, guest, ui):
    machines.user("victor", "viewer")
    page = ui.log_in("victor", path=f"/vms/{guest.name}/display")
    expect(page.get_by_text("Your role does not allow this display")).to_be_visible()
    expect(page.get_by_role("navigation", name="Sections").get_by_role("link", name="Display")).to_be_hidden()
