"""A VM's screen and input devices: vncdotool behind `clusterctl vm vnc`, tesseract, and the guest's evdev."""

import io
import json
import os
import re
import select
import struct
import subprocess
from contextlib import contextmanager

from lab import SHORT, wait
from PIL import Image, ImageOps
from vncdotool import api

# From linux/input-event-codes.h.
EV_KEY, EV_REL, EV_ABS, BTN_LEFT = 1, 2, 3, 0x110
KEYBOARD, MOUSE, TABLET = "AT Translated Set 2 keyboard", "PS/2 .*Mouse", "USB Tablet"


def same(one, other):
    return one.size == other.size and one.tobytes() == other.tobytes()


class Picture:
    """A screenshot with the words that tesseract reads in it."""

    def __init__(self, image):
        self.image = image.convert("RGB")
        self._words = None

    @property
    def words(self):
        """(word, x, y), with the word's centre."""
        if self._words is None:
            # tesseract needs larger letters than a screen has.
            scale = 2 if self.image.width > 1000 else 3
            large = ImageOps.grayscale(self.image).resize([scale * it for it in self.image.size], Image.BICUBIC)
            file = io.BytesIO()
            large.save(file, "PPM")
            table = subprocess.run(
                ["tesseract", "-", "-", "--psm", "11", "--dpi", "300", "tsv"], input=file.getvalue(), check=True,
                capture_output=True, env={**os.environ, "OMP_THREAD_LIMIT": "1"}).stdout.decode()
            rows = [line.split("\t")[6:] for line in table.splitlines()[1:]]
            self._words = [(word, (int(x) + int(width) // 2) // scale, (int(y) + int(height) // 2) // scale)
                           for x, y, width, height, _, word in rows if word.strip()]
        return self._words

    @property
    def text(self):
        return " ".join(word for word, _, _ in self.words)

    def shows(self, pattern):
        return re.search(pattern, self.text, re.I)

    def lowest(self, word):
        places = [(x, y) for found, x, y in self.words if word in found]
        assert places, f"the screen has no `{word}`: {self.text}"
        return max(places, key=lambda place: place[1])


class Screen:
    """Pictures from some source. Keeps the last one of each wait among the results."""

    def __init__(self, vm, capture=None):
        self.vm, self.last = vm, None
        self.capture = capture or (lambda: Image.open(vm.screenshot("latest")))

    def look(self):
        picture = Picture(self.capture())
        if not self.last or not same(picture.image, self.last.image):
            self.last = picture
        return self.last

    def wait_for(self, pattern, label, limit=SHORT, pause=2):
        try:
            wait(lambda: f"the screen shows `{pattern}`; it shows: {self.last.text}",
                 lambda: self.look().shows(pattern), limit, pause)
        finally:
            if self.last:
                self.last.image.save(self.vm.lab.results / f"{self.vm.name}-{label}.png")
        return self.last


class Viewer(Screen):
    """vncdotool, connected for the length of a `with` block."""

    def __init__(self, vm):
        super().__init__(vm, self._capture)

    def __enter__(self):
        self.proxy = self.vm.lab.spawn("-o", "json", "vm", "vnc", self.vm.name)
        try:
            assert select.select([self.proxy.stdout], [], [], SHORT)[0], "`vm vnc` prints no address"
            line = self.proxy.stdout.readline().decode()
            assert line.startswith('{"') and "password" in line, line + self.proxy.stdout.read(4096).decode()
            ready = json.loads(line)
            self.client = api.connect(ready["address"].replace(":", "::"), ready["password"], timeout=SHORT)
            self.size = self._capture().size
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.proxy.kill()
        self.vm.lab.note(f"vm vnc: {self.proxy.communicate()[0].decode()}")

    def _capture(self):
        self.client.refreshScreen()
        return self.client.screen.copy()

    def press(self, *keys):
        for key in keys:
            self.client.keyPress(key)

    def click(self, x, y):
        self.client.mouseMove(x, y)
        self.client.mousePress(1)


class Events:
    """What the guest's driver of an input device has reported since the last `forget`."""

    def __init__(self, guest, file):
        self.guest, self.file, self.seen = guest, file, 0

    def all(self):
        data = self.guest.read(f"cat {self.file}")
        return [event[2:] for event in struct.iter_unpack("qqHHi", data[:len(data) // 24 * 24])]

    def forget(self):
        self.seen = len(self.all())

    def values(self, kind, code):
        return [value for *which, value in self.all()[self.seen:] if which == [kind, code]]

    def pressed(self):
        return [code for kind, code, value in self.all()[self.seen:] if (kind, value) == (EV_KEY, 1)]


def event_device(guest, name):
    found = guest.until(f"grep -l '{name}' /sys/class/input/event*/device/name")
    return "/dev/input/" + re.search(r"event\d+", found)[0]


@contextmanager
def events(guest, name):
    device = event_device(guest, name)
    file = f"/tmp/{device.rsplit('/', 1)[1]}"
    # The shell opens the device, so no event is lost while `cat` starts.
    pid = guest.sh(f": >{file}; command exec 5<{device}; cat <&5 >>{file} & exec 5<&-; echo $!").split()[-1]
    try:
        yield Events(guest, file)
    finally:
        guest.try_sh(f"kill {pid}; wait {pid}")


def check_keyboard(guest, keyboard):
    """Through VNC, and through `vm send-keys`."""
    keyboard.forget()
    with Viewer(guest) as viewer:
        viewer.press("a", "1", "up")
        wait(lambda: f"three keys arrive: {keyboard.pressed()}", lambda: keyboard.pressed()[-3:] == [30, 2, 103])
    keyboard.forget()
    guest.ctl("send-keys", "ctrl-f5")
    guest.ctl("send-keys", "--text", "qZ")
    wait(lambda: f"five keys arrive: {keyboard.pressed()}", lambda: keyboard.pressed() == [29, 63, 16, 42, 44])


def check_tablet(guest, tablet):
    with Viewer(guest) as viewer:
        width, height = viewer.size
        viewer.client.mouseMove(1, 1)
        viewer.click(width // 4, height * 3 // 4)
        wait(lambda: f"a click arrives: {tablet.all()}", lambda: tablet.values(EV_KEY, BTN_LEFT) == [1, 0])
    x, y = (tablet.values(EV_ABS, axis)[-1] / 0x7fff for axis in (0, 1))
    assert abs(x - 0.25) < 0.005 and abs(y - 0.75) < 0.005, (x, y)
