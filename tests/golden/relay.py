"""Relays that record gRPC calls, and a minimal gRPC client. For `write`."""

import select
import socket
import ssl
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import hpack

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, SETTINGS, WINDOW_UPDATE = 0, 1, 4, 8
END_STREAM, END_HEADERS = 1, 4


@dataclass
class Call:
    """A call, with its protobuf messages. Node 0 is a client."""

    method: str
    caller: int
    callee: int
    requests: list[bytes] = field(default_factory=list)
    answers: list[bytes] = field(default_factory=list)
    ended: bool = False


class Connection:
    """Splits both directions of an HTTP/2 connection into calls. The agents send no padding."""

    def __init__(self, calls: list[Call], caller: int, callee: int) -> None:
        self.calls, self.caller, self.callee = calls, caller, callee
        self.streams: dict[int, Call] = {}
        self.decoder = hpack.Decoder()
        self.frames = {True: bytearray(), False: bytearray()}
        self.bodies: dict[tuple[bool, int], bytearray] = {}

    def feed(self, is_request: bool, data: bytes) -> None:
        frames = self.frames[is_request]
        frames += data
        if frames.startswith(PREFACE):
            del frames[:len(PREFACE)]
        while len(frames) >= (end := 9 + int.from_bytes(frames[:3])):
            kind, flags, stream, body = frames[3], frames[4], int.from_bytes(frames[5:9]), bytes(frames[9:end])
            del frames[:end]
            if kind == HEADERS and is_request:
                path = {str(header[0]): str(header[1]) for header in self.decoder.decode(body)}[":path"]
                self.streams[stream] = Call(path.removeprefix("/holdfast.v1."), self.caller, self.callee)
                self.calls.append(self.streams[stream])
            elif kind == HEADERS and flags & END_STREAM:
                self.streams[stream].ended = True
            elif kind == DATA:
                self.take(is_request, stream, body)

    def take(self, is_request: bool, stream: int, data: bytes) -> None:
        call, body = self.streams[stream], self.bodies.setdefault((is_request, stream), bytearray())
        body += data
        while len(body) >= (end := 5 + int.from_bytes(body[1:5])):
            (call.requests if is_request else call.answers).append(bytes(body[5:end]))
            del body[:end]


def pump(client: socket.socket, server: socket.socket, connection: Connection) -> None:
    while True:
        for source in select.select([client, server], [], [])[0]:
            # Larger than a TLS record, so that nothing stays behind in OpenSSL.
            data = source.recv(1 << 16)
            if not data:
                return
            connection.feed(source is client, data)
            (server if source is client else client).sendall(data)


def serve(listener: socket.socket, relay: Callable[[socket.socket], None]) -> None:
    def handle(client: socket.socket) -> None:
        with client:
            try:
                relay(client)
            except OSError:
                pass  # An agent is down; its caller retries.

    def accept() -> None:
        while True:
            threading.Thread(target=handle, args=[listener.accept()[0]], daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()


def context(purpose: ssl.Purpose, data: Path) -> ssl.SSLContext:
    tls = ssl.create_default_context(purpose, cafile=data / "ca.crt")
    tls.check_hostname = False
    tls.verify_mode = ssl.CERT_REQUIRED
    tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
    tls.load_cert_chain(data / "node.pem")
    tls.set_alpn_protocols(["h2"])
    return tls


def relay_node(calls: list[Call], node: int, port: int, target: int, data_of: Callable[[int], Path]) -> None:
    """Relays a loopback port to a node's listener, with the certificates in the nodes' data directories."""

    def relay(tcp: socket.socket) -> None:
        tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with socket.create_connection(("127.0.0.1", target)) as upstream:
            upstream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with context(ssl.Purpose.CLIENT_AUTH, data_of(node)).wrap_socket(tcp, server_side=True) as client:
                names = (client.getpeercert() or {})["subjectAltName"]
                caller = next(int(str(name[1]).split("/node/")[1]) for name in names if name[0] == "URI")
                with context(ssl.Purpose.SERVER_AUTH, data_of(caller)).wrap_socket(upstream) as server:
                    pump(client, server, Connection(calls, caller, node))

    serve(socket.create_server(("127.0.0.1", port)), relay)


def relay_socket(calls: list[Call], node: int, path: Path, target: Path) -> None:
    """Relays a Unix socket to a node's local socket."""

    def relay(client: socket.socket) -> None:
        with connect_local(target) as server:
            pump(client, server, Connection(calls, 0, node))

    serve(socket.create_server(str(path), family=socket.AF_UNIX), relay)


def connect_local(path: Path) -> socket.socket:
    server = socket.socket(socket.AF_UNIX)
    server.connect(str(path))
    return server


def connect_as_client(port: int, files: Path) -> socket.socket:
    """Connects to a loopback port with the files of a clusterctl context."""
    tls = ssl.create_default_context(cafile=files / "ca.pem")
    tls.check_hostname = False
    tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
    tls.load_cert_chain(files / "cert.pem", files / "key.pem")
    tls.set_alpn_protocols(["h2"])
    return tls.wrap_socket(socket.create_connection(("127.0.0.1", port)))


def ask(server: socket.socket, method: str, request: bytes) -> bytes:
    """Makes a unary call with a small request on a new connection, and closes the connection."""

    def frame(kind: int, flags: int, stream: int, body: bytes) -> bytes:
        return len(body).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + body

    headers = [(":method", "POST"), (":scheme", "http"), (":path", f"/holdfast.v1.{method}"),
               (":authority", "localhost"), ("content-type", "application/grpc"), ("te", "trailers")]
    window = (1 << 24).to_bytes(4)
    sent = (PREFACE + frame(SETTINGS, 0, 0, b"\0\4" + window) + frame(WINDOW_UPDATE, 0, 0, window)
            + frame(HEADERS, END_HEADERS, 1, hpack.Encoder().encode(headers))
            + frame(DATA, END_STREAM, 1, b"\0" + len(request).to_bytes(4) + request))
    calls: list[Call] = []
    connection = Connection(calls, 0, 0)
    connection.feed(True, sent)
    with server:
        server.settimeout(30)
        server.sendall(sent)
        while not calls[0].ended and (data := server.recv(1 << 16)):
            connection.feed(False, data)
    if not calls[0].answers:
        raise RuntimeError(f"{method} failed")
    return calls[0].answers[0]
