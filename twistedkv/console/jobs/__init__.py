"""Keeps the plans that pages have previewed, and applies them whether or not a page is still there.

``job`` applies one plan, ``registry`` has the plans and jobs of a session, and ``resources`` the memory and the threads
that all sessions share. The page's requests are answered in ``actions/plans``.
"""
