"""A restic repository that opens at once. With restic's own key, each command spends half a second in scrypt."""

import base64
import hashlib
import json
import os
import subprocess

from cluster import PASSWORD

COST = {"N": 16, "r": 1, "p": 1}


def output(*command, stdin=b""):
    environment = {**os.environ, "RESTIC_PASSWORD": PASSWORD}
    return subprocess.run(command, input=stdin, env=environment, check=True, capture_output=True).stdout


def encrypted(key, clear):
    """AES-256-CTR and Poly1305-AES, as restic stores everything."""
    nonce = os.urandom(16)
    text = output("openssl", "enc", "-aes-256-ctr", "-K", key[:32].hex(), "-iv", nonce.hex(), stdin=clear)
    pad = output("openssl", "enc", "-aes-128-ecb", "-nopad", "-K", key[32:48].hex(), stdin=nonce)
    mac_key = f"hexkey:{(key[48:] + pad).hex()}"
    return nonce + text + output("openssl", "mac", "-binary", "-macopt", mac_key, "POLY1305", stdin=text)


def create(path):
    output("restic", "--no-cache", "-r", path, "init")
    master = output("restic", "--no-cache", "--no-lock", "--quiet", "-r", path, "cat", "masterkey")
    [slow] = (path / "keys").iterdir()
    record = json.loads(slow.read_text())
    salt = base64.b64decode(record["salt"])
    key = hashlib.scrypt(PASSWORD.encode(), salt=salt, n=COST["N"], r=COST["r"], p=COST["p"], dklen=64)
    text = json.dumps({**record, **COST, "data": base64.b64encode(encrypted(key, master)).decode()}).encode()
    slow.with_name(hashlib.sha256(text).hexdigest()).write_bytes(text)
    slow.unlink()


def empty(path):
    for pattern in ("snapshots/*", "index/*", "locks/*", "data/*/*"):
        for file in path.glob(pattern):
            file.unlink()
