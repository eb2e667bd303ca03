"""Service discovery and live settings for other programs: ``service``, ``render`` and ``run``."""
