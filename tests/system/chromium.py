#!/usr/bin/env python3
"""Executes Chromium without netlink sockets.

Chromium fails its pending requests with ERR_NETWORK_CHANGED whenever an address of the host changes, and the agents
beside it create bridges at any time. Without netlink it sees no change and assumes that it is online.
"""

import ctypes
import errno
import os
import socket
import sys

# From seccomp.h.
ALLOW, FAIL_WITH, EQUALS = 0x7FFF0000, 0x50000, 4


class Comparison(ctypes.Structure):
    _fields_ = [("argument", ctypes.c_uint), ("operator", ctypes.c_int), ("a", ctypes.c_uint64), ("b", ctypes.c_uint64)]


library = ctypes.CDLL("libseccomp.so.2")
library.seccomp_init.restype = ctypes.c_void_p
rules = ctypes.c_void_p(library.seccomp_init(ALLOW))
call = library.seccomp_syscall_resolve_name(b"socket")
netlink = Comparison(0, EQUALS, socket.AF_NETLINK)
assert library.seccomp_rule_add_array(rules, FAIL_WITH | errno.EAFNOSUPPORT, call, 1, ctypes.byref(netlink)) == 0
assert library.seccomp_load(rules) == 0
os.execvp("chromium", ["chromium", *sys.argv[1:]])
