"""Ethernet frames, built by hand so that a test can set every field."""

import struct
from ipaddress import ip_address

BROADCAST = "ff:ff:ff:ff:ff:ff"
ALL_NODES = "33:33:00:00:00:01"
ICMP, TCP, UDP, ICMPV6 = 1, 6, 17, 58


def mac(text):
    return bytes.fromhex(text.replace(":", ""))


def packed(address):
    return ip_address(address).packed


def link_local(address):
    """The modified EUI-64 address of a MAC address (RFC 4291, appendix A)."""
    octets = mac(address)
    return str(ip_address(b"\xfe\x80" + bytes(6) + bytes([octets[0] ^ 2]) + octets[1:3] + b"\xff\xfe" + octets[3:]))


def checksum(data):
    data += bytes(len(data) % 2)
    return struct.pack("!H", 0xffff - sum(struct.unpack(f"!{len(data) // 2}H", data)) % 0xffff)


def ethernet(source, destination, content):
    """`content` starts with its EtherType."""
    return mac(destination) + mac(source) + content


def tagged(vlan, content):
    return struct.pack("!HH", 0x8100, vlan) + content


def arp(sender_mac, sender, target, operation=1):
    header = struct.pack("!HHHBBH", 0x0806, 1, 0x0800, 6, 4, operation)
    return header + mac(sender_mac) + packed(sender) + bytes(6) + packed(target)


def ip(source, destination, protocol, body, options=b""):
    """IPv4 or IPv6, with the checksum of `body`. `options` are the 6 bytes of an IPv6 destination options header."""
    ends, at = packed(source) + packed(destination), {TCP: 16, UDP: 6}.get(protocol, 2)
    pseudo = b"" if protocol == ICMP else ends + struct.pack("!HH", protocol, len(body))
    body = body[:at] + checksum(pseudo + body) + body[at + 2:]
    if ":" in source:
        if options:
            protocol, body = 60, bytes([protocol, 0]) + options + body
        return struct.pack("!HIHBB", 0x86dd, 6 << 28, len(body), protocol, 255) + ends + body
    header = struct.pack("!BBHHHBB", 0x45, 0, 20 + len(body), 0, 0x4000, 64, protocol)
    return b"\x08\x00" + header + checksum(header + ends) + ends + body


def udp(source, destination, source_port, port, data=b""):
    return ip(source, destination, UDP, struct.pack("!HHHH", source_port, port, 8 + len(data), 0) + data)


def syn(source, destination, source_port, port, data=b""):
    return ip(source, destination, TCP,
              struct.pack("!HHIIBBHHH", source_port, port, 1, 0, 5 << 4, 2, 8192, 0, 0) + data)


def echo(source, destination, number, data=b""):
    protocol, kind = (ICMPV6, 128) if ":" in source else (ICMP, 8)
    return ip(source, destination, protocol, struct.pack("!BBHHH", kind, 0, 0, number, 1) + data)


def icmpv6(source, destination, kind, body, options=b""):
    return ip(source, destination, ICMPV6, bytes([kind, 0, 0, 0]) + body, options)
