"""A disconnected NIC, with a guest (nic.s) that sends frames whether or not it has a carrier."""

import json

import packets
import pytest
from cluster import HERE, run, wait
from conftest import formed
from guests import kernel

pytestmark = pytest.mark.full
MAC = "02:00:00:00:00:00"


@pytest.fixture(scope="module")
def machines():
    yield from formed(count=2, machines=True)


class Guest:
    def __init__(self, cluster):
        self.cluster, self.node = cluster, kernel(cluster.node("n1"))
        built = cluster.folder / "nic.bin"
        run("as", "--32", HERE / "nic.s", "-o", built.with_suffix(".o"))
        run("ld", "-m", "elf_i386", "-Ttext=0", "-e0", "--oformat=binary", built.with_suffix(".o"), "-o", built)
        cluster.ctl("image", "import", built, "--pool", "shared", "--kind", "firmware")
        cluster.ctl("vm", "create", "-", "--node", "n1", "--start", stdin=(
            'name = "web"\ncpus = 1\nmemory = "64MiB"\nmachine = "q35-2"\nboot.firmware = "shared/nic.bin"\n'
            f'nics = [{{ network = "lan", model = "virtio", mac = "{MAC}", link_down = true }}]\n'))

    def log(self):
        return self.cluster.ctl("vm", "log", "web").stdout

    def prints(self, text):
        """Waits for new output."""
        before = self.log().count(text)
        wait(f"the guest prints {text}", lambda: self.log().count(text) > before)

    def tap(self):
        listed = json.loads(self.node.run("ip", "-json", "-stats", "link", "show", "type", "tun"))
        [tap] = [link for link in listed if MAC in link.get("ifalias", "")]
        return tap

    def frames_out(self):
        """What the VM's process has written since its start on this node, with the announcements of a migration."""
        return self.tap()["stats64"]["rx"]["packets"]

    def offer(self, letter):
        with self.node.raw(self.tap()["ifname"]) as wire:
            wire.send(packets.ethernet("02:00:00:00:00:fe", MAC, b"\x88\xb5" + letter.encode().ljust(46)))

    def set_link_down(self, is_down):
        self.cluster.ctl("vm", "set", "web", f"nics[0].link_down={json.dumps(is_down)}")
        self.prints("-" if is_down else "+")

    def assert_disconnected(self, letter, frames_out):
        self.offer(letter)
        # The NIC takes 16 frames between the two.
        self.prints("-")
        self.prints("-")
        assert letter not in self.log() and self.frames_out() == frames_out

    def assert_connected(self, letter):
        before = self.frames_out()
        self.offer(letter)
        wait("frames pass both ways", lambda: letter in self.log() and self.frames_out() > before)


def test_a_disconnected_nic_passes_no_frame_also_after_a_migration(machines):
    guest = Guest(machines)
    guest.assert_disconnected("A", frames_out=0)
    guest.set_link_down(False)
    guest.assert_connected("B")
    assert "A" not in guest.log()

    guest.set_link_down(True)
    guest.assert_disconnected("C", guest.frames_out())
    machines.ctl("vm", "migrate", "web", "n2")
    guest.node = kernel(machines.node("n2"))
    guest.assert_disconnected("D", frames_out=0)
    guest.set_link_down(False)
    guest.assert_connected("E")
    assert not {"C", "D"} & set(guest.log())
