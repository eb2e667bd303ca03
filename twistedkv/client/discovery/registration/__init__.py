"""Keys that exist as long as their program: any key, one instance of a service, or all instances of a machine.

``health`` runs the checks of a key, ``state`` decides what to write for it, ``writer`` writes that with one lease,
``access`` finds out what the user may write, ``watches`` notices what others change, and ``registrar`` joins them.
"""

from twistedkv.client.discovery.registration.registrar import Checks, Registration, RegistrationSet
from twistedkv.client.discovery.registration.state import RegistrationSpec

__all__ = ["Checks", "Registration", "RegistrationSet", "RegistrationSpec"]
