"""The tests, in one folder for each tier. ``make help`` describes the tiers; ``support`` has what they share.

A test that hangs gets an error; see :mod:`tests.support.timeouts`.
"""

import logging
import os
from pathlib import Path

from hypothesis import HealthCheck, settings
from hypothesis.configuration import set_hypothesis_home_dir
from hypothesis.internal.conjecture import providers

from tests.support.overhead import lower_overhead
from tests.support.timeouts import limit_all_tests

ROOT = Path(__file__).resolve().parents[1]  # The root directory of the checkout.

limit_all_tests()
lower_overhead()

# Tests start programs while other threads make calls. gRPC's handlers for a fork then sometimes abort the new process.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
# gRPC would print "Corruption detected" for each certificate that a test has refused on purpose.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")

# Property tests get the same examples in every run; `make fuzz` draws new ones. A busy machine is no fault.
_IS_SEEDED = os.environ.get("TWISTEDKV_NEW_EXAMPLES") != "1"
settings.register_profile(
    "twistedkv",
    derandomize=_IS_SEEDED,
    database=None,
    print_blob=True,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("twistedkv")
# Otherwise each worker computes hypothesis' tables of Unicode again, and stores them in its temporary directory.
set_hypothesis_home_dir(ROOT / ".hypothesis")
if _IS_SEEDED:
    # hypothesis also draws the constants of all modules that are imported, so the examples would depend on the tests
    # that ran before. It has no setting for that.
    providers.is_local_module_file = lambda path: False

# Otherwise the client's warnings about outages, which tests cause on purpose, would appear among their results.
logging.getLogger("twistedkv.client").addHandler(logging.NullHandler())
