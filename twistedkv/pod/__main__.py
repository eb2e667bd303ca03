"""``python -m twistedkv.pod``."""

from twistedkv.pod.start import run

run()
