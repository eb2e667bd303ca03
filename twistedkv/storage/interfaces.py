"""The interface of storage plugins."""

from zope.interface import Attribute, Interface

from twistedkv.storage.backend import Backend


class IStoragePlugin(Interface):
    """A type of database, selected by the scheme of ``--storage URL``.

    A package declares a plugin as an entry point in the group ``twistedkv.storage``. The entry point's name is the
    scheme. Its backend should pass :class:`twistedkv.storage.contract.BackendContract`. ``docs/plugins.md`` has an
    example. A plugin may also have methods of :class:`twistedkv.storage.urls.URLRules`.
    """

    schemes = Attribute("The supported URL schemes: a tuple of str in lower case.")
    example = Attribute("A valid URL without a password, for error messages.")

    def make(url: str) -> Backend:  # noqa: N805  zope's interfaces have no self
        """Create a backend for ``url``, without opening it. Must not block or connect.

        Raises:
            ValueError: the URL is invalid. The message gives the reason in one line, without any password.
        """
