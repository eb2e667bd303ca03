"""The manual in the terminal. A wheel has the pages of ``docs`` in this package."""
