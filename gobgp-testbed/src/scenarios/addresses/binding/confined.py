#!/usr/bin/python3
"""Runs $CONFINED_PROGRAM in a Landlock domain that may not reach the abstract Unix sockets of other processes."""

import ctypes
import os
import struct
import sys

LANDLOCK_CREATE_RULESET = 444
LANDLOCK_RESTRICT_SELF = 446
LANDLOCK_SCOPE_ABSTRACT_UNIX_SOCKET = 1

libc = ctypes.CDLL(None, use_errno=True)
# struct landlock_ruleset_attr: file access, network access, scopes.
attributes = struct.pack("QQQ", 0, 0, LANDLOCK_SCOPE_ABSTRACT_UNIX_SOCKET)
ruleset = libc.syscall(LANDLOCK_CREATE_RULESET, attributes, ctypes.c_size_t(len(attributes)), 0)
if ruleset < 0:
    print("no Landlock scopes:", os.strerror(ctypes.get_errno()))
    sys.exit(0)
if libc.syscall(LANDLOCK_RESTRICT_SELF, ruleset, 0) != 0:
    sys.exit("landlock_restrict_self: " + os.strerror(ctypes.get_errno()))

program = os.environ.pop("CONFINED_PROGRAM", None)
if program:
    os.execv(program, [program] + sys.argv[1:])
