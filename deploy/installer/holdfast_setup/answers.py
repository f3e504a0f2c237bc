"""Parses and checks answers. docs/how-to/installer.md describes the keys. No message quotes a secret."""

import base64
import codecs
import difflib
import re
import tomllib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from ipaddress import ip_address, ip_interface
from typing import Any

from .system import Failure

BYTES_MAX = 32 << 10
LABEL = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"


@dataclass(frozen=True)
class Answers:
    """Each field is the last part of a key in KEYS."""

    hostname: str
    address: str
    timezone: str = "UTC"
    keyboard: str = "us"
    ntp: tuple[str, ...] = ()
    power_off: bool = False
    password: str = ""
    password_hash: str = ""
    ssh_keys: tuple[str, ...] = ()
    use: tuple[str, ...] = ()
    erase: bool = False
    system_gib: int = 0
    interface: str = ""
    gateway: str = ""
    dns: tuple[str, ...] = ()
    vlan: int = 0
    create: str = ""
    join: str = ""

    def warnings(self) -> list[str]:
        if self.address != "dhcp" and not self.dns:
            return ["without `dns`, the node has no name server for updates and NTP"]
        return []


def text(value: object) -> str:
    if not isinstance(value, str):
        raise ValueError("must be text in double quotes")
    return value.strip()


def matching(pattern: str, wanted: str, lower: bool = False) -> Callable[[object], str]:
    def check(value: object) -> str:
        word = text(value).lower() if lower else text(value)
        if not re.fullmatch(pattern, word, re.ASCII):
            raise ValueError(f"must be {wanted}")
        return word
    return check


def several(check: Callable[[object], str]) -> Callable[[object], tuple[str, ...]]:
    return lambda value: tuple(map(check, value if isinstance(value, list) else [value]))


def number(least: int, most: int) -> Callable[[object], int]:
    def check(value: object) -> int:
        if type(value) is not int or not least <= value <= most:
            raise ValueError(f"must be a whole number from {least} to {most}, without quotes")
        return value
    return check


def flag(value: object) -> bool:
    if not isinstance(value, bool):
        raise ValueError("must be true or false, without quotes")
    return value


def password(value: object) -> str:
    """The limits are those of `clusterctl user create` and of crypt(3)."""
    if not isinstance(value, str) or len(value) < 8 or len(value.encode()) > 500 or not value.isprintable():
        raise ValueError("must be text of at least 8 characters and at most 500 bytes, without invisible characters")
    return value


def decoded(data: str) -> bytes:
    """Either alphabet of Base64, with or without padding. Empty if it is neither."""
    try:
        return base64.b64decode(data + "=" * (-len(data) % 4), b"-_", validate=True)
    except ValueError:
        return b""


def ssh_key(value: object) -> str:
    """A key is a sequence of fields with lengths, of which the first is its type (RFC 4253, section 6.6)."""
    kind, data, *_ = *text(value).split(), "", ""
    rest, fields = decoded(data), []
    while len(rest) >= (end := 4 + int.from_bytes(rest[:4])):
        fields.append(rest[4:end])
        rest = rest[end:]
    if rest or len(fields) < 2 or fields[0] != kind.encode() or not text(value).isprintable():
        raise ValueError("must be the whole line of a public key, as in ~/.ssh/id_ed25519.pub")
    return text(value)


def token(value: object) -> str:
    word = "".join(text(value).split())
    # Only the agent can check the rest. The cluster's addresses come last, so a cut token lacks the port.
    if not word.startswith("hf1-") or not re.search(rb":\d{2,5}\Z", decoded(word[4:])):
        raise ValueError("must be the whole output of `clusterctl cluster token create`")
    return word


def host_ip(value: object) -> str:
    try:
        ip = ip_address(word := text(value))
    except ValueError:
        raise ValueError('must be an IP address in quotes, such as "192.0.2.1"') from None
    if ip.is_unspecified or ip.is_multicast or ip.is_loopback or "%" in word:
        raise ValueError(f"cannot be {ip}: give the address of a host on the network")
    return str(ip)


def address(value: object) -> str:
    if (word := text(value).lower()) == "dhcp":
        return word
    try:
        own = ip_interface(word if "/" in word else "")
    except ValueError:
        raise ValueError('must be "dhcp" or an address with its prefix length, such as "192.0.2.11/24"') from None
    host_ip(word.partition("/")[0])
    subnet = own.network
    if not subnet.prefixlen or (subnet.num_addresses > 2 and own.ip in (subnet[0], subnet[-1])):
        raise ValueError(f"is not the address of a host in {subnet}")
    return str(own)


KEYS: dict[str, Callable[[object], object]] = {
    "hostname": matching(rf"(?=.{{1,253}}$)(?!localhost(\.|$)|[0-9.]+$){LABEL}(\.{LABEL})*",
                         'a host name of letters, digits and hyphens, such as "node1.example.com"', lower=True),
    "timezone": matching(r"[\w+-]+(/[\w+-]+)*", 'a time zone such as "Europe/Berlin"'),
    "keyboard": matching(r"[a-z]+", 'an XKB layout such as "us" or "de"', lower=True),
    "ntp": several(matching(r"\w[\w.:-]*", "a list of host names or addresses")),
    "power_off": flag,
    "login.password": password,
    "login.password_hash": matching(r"\$(y|6|2b)\$[\w./$=]{50,}", "a hash from `mkpasswd` or `openssl passwd -6`"),
    "login.ssh_keys": several(ssh_key),
    "disks.use": several(matching(r"[ -~]+", "a list of serial numbers, WWNs or device paths")),
    "disks.erase": flag,
    "disks.system_gib": number(8, 4096),
    "network.interface": matching(r"[\w.:-]+", "the name or the MAC address of a NIC"),
    "network.address": address,
    "network.gateway": host_ip,
    "network.dns": several(host_ip),
    "network.vlan": number(2, 4094),
    "cluster.create": matching(LABEL, 'a name of lower-case letters, digits and hyphens, such as "prod"'),
    "cluster.join": token,
}
TABLES = {key.partition(".")[0] for key in KEYS if "." in key}
# What replaces the keys at which an answers file of Proxmox fails first.
PROXMOX_KEYS = {
    "global": "set `hostname` (for `fqdn`), `timezone` and `keyboard` before the first table",
    "fqdn": "set `hostname` before the first table",
    "source": 'set `address` under [network] to "dhcp" or "192.0.2.11/24"',
    "cidr": "set `address` under [network]",
    "disk-setup": "name the disks in `use` under [disks]",
}
BACKSLASH_HINT = "In double quotes, a backslash starts an escape: put the value in single quotes"


def flattened(document: dict[str, Any]) -> Iterator[tuple[str, object]]:
    for name, value in document.items():
        if name in TABLES and isinstance(value, dict):
            yield from ((f"{name}.{key}", inner) for key, inner in value.items())
        else:
            yield name, value


def checked(key: str, value: object) -> object:
    if key in TABLES:
        raise Failure(f"`{key}` must be a table: write [{key}] on a line of its own", key)
    if remedy := PROXMOX_KEYS.get(key.rpartition(".")[2]):
        raise Failure(f"unknown key {key!a}: this format differs from Proxmox's: {remedy}", key)
    if key not in KEYS:
        names = {known.rpartition(".")[2]: known for known in [*KEYS, *TABLES]}
        close = [names[name] for name in difflib.get_close_matches(key.rpartition(".")[2].lower(), names, 1)]
        table, _, name = close[0].rpartition(".") if close else ("", "", "")
        place = f"under [{table}]" if table else "as a table" if name in TABLES else "before the first table"
        raise Failure(f"unknown key {key!a}: " + (f"did you mean `{name}` {place}?" if close else "remove it"), key)
    try:
        return KEYS[key](value)
    except ValueError as error:
        raise Failure(f"`{key}` {error}", key) from None


def check_gateway(own: str, gateway: str) -> None:
    if own == "dhcp":
        if gateway:
            raise Failure("with DHCP, the server names the gateway: remove `gateway`", "network.gateway")
        return
    if not gateway:
        raise Failure("a static address needs a `gateway`", "network.address")
    interface, ip = ip_interface(own), ip_address(gateway)
    is_on_link = ip in interface.network or (ip.version == interface.version == 6 and ip.is_link_local)
    if ip == interface.ip or not is_on_link:
        raise Failure(f"the gateway must be another host in {interface.network}", "network.gateway")


def from_values(values: dict[str, object]) -> Answers:
    fields: dict[str, Any] = {key.rpartition(".")[2]: checked(key, value) for key, value in values.items()}
    if "hostname" not in fields:
        raise Failure('`hostname` is missing: add a first line such as hostname = "node1"')
    if "address" not in fields:
        raise Failure('`network.address` is missing: under [network], set it to "dhcp" or "192.0.2.11/24"', "network")
    answers = Answers(**fields)
    if not (answers.password or answers.password_hash or answers.ssh_keys):
        raise Failure("nobody could log in: under [login], set `password`, `password_hash` or `ssh_keys`", "login")
    if answers.password and answers.password_hash:
        raise Failure("set `password` or `password_hash`, not both", "login.password_hash")
    if answers.create and answers.join:
        raise Failure("set `create` or `join`, not both", "cluster.join")
    if len(answers.use) > 2:
        raise Failure("name one disk, or two for a mirror", "disks.use")
    if len({name.lower() for name in answers.use}) < len(answers.use):
        raise Failure("`use` names one disk twice: name two different disks for a mirror", "disks.use")
    if answers.erase and not answers.use:
        raise Failure("`erase` applies only to disks that `use` names", "disks.erase")
    check_gateway(answers.address, answers.gateway)
    return answers


class AnswersFile:
    def __init__(self, name: str, data: bytes) -> None:
        self.name = name
        if len(data) > BYTES_MAX:
            raise Failure(f"{name} is larger than {BYTES_MAX >> 10} KiB: check that it is the answers file")
        marks = {codecs.BOM_UTF32_LE: "utf-32", codecs.BOM_UTF16_LE: "utf-16", codecs.BOM_UTF16_BE: "utf-16"}
        encoding = next((name for mark, name in marks.items() if data.startswith(mark)), "utf-8")
        try:
            content = data.decode(encoding)
        except UnicodeDecodeError as error:
            line = data[:error.start].count(b"\n") + 1
            raise Failure(f"{name}, line {line}: the text is not UTF-8: save the file as UTF-8") from None
        if "\0" in content:
            raise Failure(f"{name}, line 1: the text is not UTF-8: save the file as UTF-8")
        self.lines = re.split(r"\r*\n|\r", content.lstrip("\ufeff").rstrip("\x1a"))

    def parse(self) -> Answers:
        try:
            document = tomllib.loads("\n".join(self.lines))
        except (ValueError, RecursionError) as error:
            place = re.search(r" \(at (?:line (\d+)|end).*", str(error))
            line = int(place[1]) if place and place[1] else self.line_of("")
            hint = 'Write key = "value", and set each key once'
            if self.has_escape(line):
                hint = BACKSLASH_HINT
            if re.search("[\u2018-\u201e\u00a0]", self.lines[line - 1]):
                hint = "Replace the typographic quotes or non-breaking spaces with plain ones"
            cause = str(error)[:place.start()] if place else "Invalid value"
            raise Failure(f"{self.name}, line {line}: {cause}. {hint}") from None
        try:
            return from_values(dict(flattened(document)))
        except Failure as failure:
            raise self.located(failure) from None

    def located(self, failure: Failure) -> Failure:
        line = self.line_of(failure.key) if failure.key else 0
        if not line:
            return Failure(f"{self.name}: {failure}")
        hint = f". {BACKSLASH_HINT}" if self.has_escape(line) else ""
        return Failure(f"{self.name}, line {line}: {failure}{hint}")

    def has_escape(self, line: int) -> bool:
        return bool(re.match(r'[^=#]*=\s*"[^"]*\\', self.lines[line - 1]))

    def line_of(self, key: str) -> int:
        """Where a key begins, or else where the text stops being TOML, or else 0. tomllib keeps no positions."""
        complete = 0
        for count in range(1, len(self.lines) + 1):
            try:
                document = tomllib.loads("\n".join(self.lines[:count]))
            except (ValueError, RecursionError):
                continue
            if key and (key in document or key in dict(flattened(document))):
                break
            complete = count
        return complete + 1 if complete < len(self.lines) else 0
