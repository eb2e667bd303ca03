"""Generates the pages in ``docs/reference``. Each module has a function ``page``, for the page with its name."""
