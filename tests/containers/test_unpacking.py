"""What the helper VM makes of good and bad images. No container boots here."""

import gzip
import hashlib
import lzma
import re
import subprocess

import oci
import pytest
import trees
from container import IMAGES, MIB, REGISTRY, UNPACK, WEB, Container, publish, small_system


def test_an_unpacked_image_equals_that_of_umoci(registry, create, tmp_path):
    subprocess.run(["umoci", "unpack", "--image", f"{IMAGES}/oci:layers", tmp_path / "bundle"], check=True)
    expected = trees.of_directory(tmp_path / "bundle/rootfs")
    # The image must have the cases that this test is about.
    assert not {"/gone", "/kept/deleted", "/kept/second", "/opaque/old", "/opaque/below"} & set(expected)
    assert expected["/third"]["names"] == ["/kept/linked", "/third"] and "/opaque/new/file" in expected
    assert (expected["/kept/owned"]["owner"], expected["/kept/owned"]["mode"]) == ((100000, 70000), "-rwsr-s---")
    assert set(expected["/usr/bin/capable"]["attributes"]) == {"security.capability", "user.note"}

    disk = create("layers", "--oci", publish(registry, "layers"), start=False).root_file()
    subprocess.run(["e2fsck", "-fn", disk], check=True)
    assert trees.of_ext4(disk) == expected


def test_a_template_comes_from_a_url_with_its_checksum(lab, small, create):
    checksum = hashlib.sha256(small.read_bytes()).hexdigest()
    container = create("url", "--rootfs", f"{WEB}/{small.name}", "--sha256", checksum, start=False)
    page = subprocess.check_output(["debugfs", "-R", "cat /www/index.html", container.root_file()], text=True)
    assert page == "small\n"


def test_a_catalogue_name_gives_the_newest_build_of_a_mirror(lab, create):
    mirror, index = lab.directory / "shared/www/mirror", []
    for build in ("20260102_05:24", "20260101_05:24"):
        path = f"images/debian/trixie/amd64/default/{build}"
        (mirror / path).mkdir(parents=True, exist_ok=True)
        data = lzma.compress(gzip.decompress(small_system(oci.file("build", build))), preset=0)
        (mirror / path / "rootfs.tar.xz").write_bytes(data)
        (mirror / path / "SHA256SUMS").write_text(f"{hashlib.sha256(data).hexdigest()}  rootfs.tar.xz\n")
        index.append(f"debian;trixie;amd64;default;{build};/{path}/\n")
    (mirror / "meta/1.0").mkdir(parents=True, exist_ok=True)
    (mirror / "meta/1.0/index-system").write_text("".join(index))
    lab.ctl("config", "put", "catalogue.toml", "-f", "-",
            stdin=f'mirrors."https://images.linuxcontainers.org/" = "{WEB}/mirror/"\n')
    disk = create("named", "--rootfs", "debian-13", start=False).root_file()
    assert subprocess.check_output(["debugfs", "-R", "cat /build", disk], text=True) == "20260102_05:24"


@pytest.fixture
def refuse(lab, adopt):
    def refused(words, *flags, invalid_argument=False):
        container = adopt("refused")
        with lab.leaving_nothing():
            ran = lab.ctl(*Container(lab, "refused", *flags, start=False).arguments, check=False, limit=UNPACK)
            # 2 is a wrong command line, or an argument that the node refuses.
            is_expected = ran.returncode != 0 and (ran.returncode == 2) == invalid_argument
            assert is_expected, f"{container.name}: {ran.stdout}{ran.stderr}"
            error = ran.stderr[ran.stderr.index("error:"):]
            assert re.search(words, error, re.I) and "panic" not in error, error
    return refused


@pytest.fixture
def archive(tmp_path):
    def written(data):
        (tmp_path / "root.tar.gz").write_bytes(data)
        return tmp_path / "root.tar.gz"
    return written


def test_a_cut_off_archive_is_refused(refuse, archive):
    refuse("cut off", "--rootfs", archive(small_system()[:-200_000]))


def test_a_download_with_the_wrong_digest_is_refused(refuse, small):
    refuse("checksum|sha-?256", "--rootfs", f"{WEB}/{small.name}", "--sha256", "0" * 64)


def test_a_layer_with_the_wrong_digest_is_refused(refuse, registry):
    manifest, _ = registry.push("damaged:1", [oci.busybox(), [oci.file("note", "damaged")]], Cmd=["/bin/true"])
    stored = registry.stored(manifest["layers"][1])
    data = stored.read_bytes()
    # This changes only the time in the gzip header, so nothing but the digest can show it.
    stored.write_bytes(data[:4] + b"\x01" + data[5:])
    refuse("digest", "--oci", f"{REGISTRY}/damaged:1")


def test_an_image_for_another_architecture_is_refused(refuse, registry):
    registry.push("foreign:1", [oci.busybox()], "arm64", Cmd=["/bin/true"])
    refuse("linux/arm64", "--oci", f"{REGISTRY}/foreign:1")


def test_a_template_for_another_architecture_is_refused(refuse, archive):
    program = next(data for info, data in oci.busybox() if info.name == "bin/busybox")
    # The ELF header's e_machine becomes EM_AARCH64.
    foreign = oci.file("bin/busybox", program[:18] + b"\xb7\0" + program[20:])
    refuse("for arm64", "--rootfs", archive(small_system(foreign)))


def test_a_path_that_leaves_the_root_is_refused(refuse, archive):
    refuse(r"\.\./outside` leaves the root", "--rootfs", archive(small_system(oci.file("www/../../outside", "text"))))


def test_an_image_above_the_stated_size_is_refused(refuse, registry):
    registry.push("large:1", [oci.busybox(), [oci.file("zeros", bytes(24 * MIB))]], Cmd=["/bin/true"])
    refuse("limit of 8 ?MiB", "--oci", f"{REGISTRY}/large:1", "--max-size", "8MiB")


def test_a_template_above_the_stated_size_is_refused_before_it_is_unpacked(refuse, small):
    for source in (small, f"{WEB}/{small.name}"):
        refuse(r"small\.tar\.gz` is larger than the limit of 512KiB", "--rootfs", source, "--max-size", "512KiB",
               invalid_argument=True)
