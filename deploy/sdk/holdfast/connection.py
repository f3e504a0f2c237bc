"""Makes a client for one node."""

import ssl
from os import PathLike

import httpx

from .client import AuthenticatedClient

PREFIX = "/api/v1"
CONNECT_TIMEOUT_S = 10


def connect(
    url: str, token: str, *, ca: str | PathLike[str] | None = None, timeout: float | None = None
) -> AuthenticatedClient:
    """Returns a client for the node at `url`, such as `https://n1:8006`. Nothing is sent until the first operation.

    `token` is the secret of a token or a session. `ca` is a file with the output of `clusterctl web ca`; without it,
    the system's CAs apply. `timeout` is how many seconds a node may be silent. There is no limit by default, because
    an import answers only when it is complete.
    """
    # Over HTTP, the first request would send the token in clear text.
    if not url.lower().startswith("https://"):
        raise ValueError("the URL must begin with https://, as in https://n1:8006")
    if not token.strip():
        raise ValueError("the token is empty: pass the secret that `clusterctl user token create` prints")
    return AuthenticatedClient(
        base_url=url.rstrip("/").removesuffix(PREFIX) + PREFIX,
        token=token.strip(),
        verify_ssl=ssl.create_default_context(cafile=ca),
        timeout=httpx.Timeout(timeout, connect=timeout or CONNECT_TIMEOUT_S),
    )
