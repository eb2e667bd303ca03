"""Answers the page's requests that etcd's own API does not cover. ``routes.py`` lists them."""
