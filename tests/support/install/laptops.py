"""Makes Python on Linux look like Python on macOS or Windows, in a process and in those that it starts.

It hides the names, the modules and the files that the system lacks, and sets ``sys.platform``. The kernel, ``os.name``
and the modules that have chosen their implementation before remain those of Linux.
"""

import builtins
import errno
import io
import os
import re
import stat
import sys
from importlib import import_module, reload
from pathlib import Path

_LINUX_ONLY = {
    "os": "fdatasync pidfd_open sched_[gs]et.* posix_fa.* POSIX_FADV.* .*xattr memfd_create eventfd.* timerfd.* pipe2 "
    "splice copy_file_range getrandom O_(TMPFILE|DIRECT|NOATIME|PATH)",
    "select": "epoll EPOLL.*",
    "signal": "SIGRT.* SIGPWR SIGPOLL SIGSTKFLT pidfd_send_signal sigwaitinfo sigtimedwait",
    "socket": "TCP_(KEEPIDLE|USER_TIMEOUT|INFO|QUICKACK|CORK) SO_(PEER|PASS)CRED SCM_CREDENTIALS "
    "SOCK_(NONBLOCK|CLOEXEC)",
    "time": "CLOCK_BOOTTIME",
}
_UNIX_ONLY = {
    "os": "fork register_at_fork f?chown gete?[ug]id killpg setsid [gs]etpg.* p(read|write)v? [gs]et_blocking "
    "sysconf uname nice ctermid ttyname statvfs environb sched_.* O_(CLOEXEC|DIRECTORY|NOFOLLOW|NONBLOCK|NOCTTY)",
    "select": "poll POLL.* PIPE_BUF",
    "signal": "SIG(?!(INT|TERM|ABRT|FPE|ILL|SEGV)$)[A-Z0-9]+ pthread_.* siginterrupt pause alarm setitimer",
    "socket": "AF_UNIX SO_REUSEPORT",
    "time": "clock_gettime.* CLOCK_.*",
}
_UNIX_MODULES = ("fcntl", "grp", "pwd", "resource", "termios")
# These would load parts of Python or of the system that Linux lacks.
_IMPORTED_BEFORE = "asyncio click ctypes.util ifaddr shutil ssl subprocess tempfile urllib.request uuid"
_START = f"import runpy; runpy.run_path({__file__!r})['imitate']({{!r}})\n"


def environment_of(platform: str, directory: Path) -> dict[str, str]:
    """The variables with which each Python process imitates ``darwin`` or ``win32``."""
    site = directory / platform
    site.mkdir(exist_ok=True)
    (site / "sitecustomize.py").write_text(_START.format(platform))
    root = Path(__file__).parents[3]
    return {"PYTHONPATH": os.pathsep.join(map(str, (site, root, root / "tap")))}


def imitate(platform: str) -> None:
    """Change this process for good."""
    for name in _IMPORTED_BEFORE.split():
        import_module(name)
    import_module("tempfile")._O_TMPFILE_WORKS = False
    import_module("sysconfig").get_config_vars()
    selectors = import_module("selectors")
    selectors.DefaultSelector = selectors.SelectSelector
    del selectors.EpollSelector
    _hide(_LINUX_ONLY)
    for name in ("open", "stat", "lstat", "listdir", "scandir", "readlink"):
        setattr(os, name, _without_proc(getattr(os, name)))
    builtins.open = io.open = _without_proc(_sharing_positions(io.open))
    if platform == "win32":
        _imitate_windows()
    sys.platform = platform


def _imitate_windows() -> None:
    socket, subprocess = import_module("socket"), import_module("subprocess")
    asyncio = import_module("asyncio")
    # Twisted goes by os.name, which cannot be changed.
    import_module("twisted.internet.endpoints")
    posixbase = import_module("twisted.internet.posixbase")
    posixbase.platformType, posixbase._Waker = "win32", import_module("twisted.internet._signals")._SocketWaker
    add_reader = asyncio.SelectorEventLoop.add_reader

    def add_socket(loop, descriptor, *arguments):
        if not stat.S_ISSOCK(os.fstat(descriptor).st_mode):
            raise OSError(errno.ENOTSOCK, os.strerror(errno.ENOTSOCK))
        add_reader(loop, descriptor, *arguments)

    asyncio.SelectorEventLoop.add_reader = add_socket
    asyncio.new_event_loop().close()  # Python chooses the kind of loop by sys.platform at the first call.
    asyncio.ProactorEventLoop = import_module("asyncio.proactor_events").BaseProactorEventLoop
    pair, unix = socket.socketpair, socket.AF_UNIX
    socket.socketpair = lambda: pair(unix)
    subprocess._PopenSelector = import_module("selectors").SelectSelector
    kill = subprocess.signal.SIGKILL
    subprocess.Popen.kill = lambda process: process.send_signal(kill)
    # shutil chooses its rmtree when it is imported, and the one for Unix needs O_NONBLOCK.
    os.supports_dir_fd.clear()
    reload(import_module("shutil"))
    _hide(_UNIX_ONLY)
    sys.modules.update(dict.fromkeys(_UNIX_MODULES))


def _hide(patterns: dict[str, str]) -> None:
    for module_name, names in patterns.items():
        module, hidden = import_module(module_name), re.compile("|".join(names.split()))
        for name in filter(hidden.fullmatch, dir(module)):
            delattr(module, name)
            if name in getattr(module, "__all__", ()):
                module.__all__.remove(name)


def _without_proc(function):
    def call(path=".", *arguments, **options):
        if not isinstance(path, int) and re.match("/(proc|sys)(/|$)", os.fsdecode(path)):
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
        return function(path, *arguments, **options)

    return staticmethod(call)  # like a built-in function, it does not become a method of a class


def _sharing_positions(function):
    """On macOS, opening /dev/fd/N duplicates the descriptor."""

    def call(path, *arguments, **options):
        found = not isinstance(path, int) and re.fullmatch(r"/dev/fd/(\d+)", os.fsdecode(path))
        return function(os.dup(int(found[1])) if found else path, *arguments, **options)

    return call
