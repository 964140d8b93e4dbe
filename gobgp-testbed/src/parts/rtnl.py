"""Usage: rtnl.py SECONDS. Holds the kernel's RTNL lock, as a hung driver does. This blocks link, address and route changes.

The kernel handles the SIOCETHTOOL ioctl under that lock. This program passes it a buffer whose second half lies in an
unpopulated page that is registered with userfaultfd. The kernel faults on that page and waits, with the lock held, until
the program supplies it.
"""

import ctypes
import mmap
import os
import socket
import struct
import sys
import threading
import time
from fcntl import ioctl

PAGE = mmap.PAGESIZE
SYS_USERFAULTFD = {"x86_64": 323, "aarch64": 282}[os.uname().machine]

# From linux/userfaultfd.h.
UFFD_API = 0xAA
UFFDIO_API = 0xC018AA3F
UFFDIO_REGISTER = 0xC020AA00
UFFDIO_ZEROPAGE = 0xC020AA04
UFFDIO_REGISTER_MODE_MISSING = 1
UFFD_MSG_SIZE = 32

# From linux/sockios.h and linux/ethtool.h.
SIOCETHTOOL = 0x8946
ETHTOOL_GFLAGS = 0x25

# The buffer is a struct ethtool_value. Its command field ends the first page, and its result field starts the second.
command = struct.pack("I", ETHTOOL_GFLAGS)
memory = mmap.mmap(-1, 2 * PAGE, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
memory[PAGE - len(command) : PAGE] = command
missing_page = ctypes.addressof(ctypes.c_char.from_buffer(memory)) + PAGE
buffer_address = missing_page - len(command)

fault_fd = ctypes.CDLL(None, use_errno=True).syscall(SYS_USERFAULTFD, 0)
if fault_fd < 0:
    # rtnl.rs matches this message, and "held" below.
    sys.exit("no userfaultfd: " + os.strerror(ctypes.get_errno()))
ioctl(fault_fd, UFFDIO_API, struct.pack("QQQ", UFFD_API, 0, 0))
ioctl(fault_fd, UFFDIO_REGISTER, struct.pack("QQQQ", missing_page, PAGE, UFFDIO_REGISTER_MODE_MISSING, 0))

ifreq = struct.pack("16sQ16x", b"lo", buffer_address)
blocked_thread = threading.Thread(target=ioctl, args=(socket.socket(), SIOCETHTOOL, ifreq))
blocked_thread.start()

# The page fault event shows that the kernel has taken the lock.
os.read(fault_fd, UFFD_MSG_SIZE)
print("held", flush=True)
time.sleep(float(sys.argv[1]))

# Supplying the page lets the ioctl complete and release the lock.
ioctl(fault_fd, UFFDIO_ZEROPAGE, struct.pack("QQQq", missing_page, PAGE, 0, 0))
blocked_thread.join()
