"""The former name of :mod:`twistedkv.client.discovery.registration`."""

from twistedkv.client.discovery.registration import *  # noqa: F403
from twistedkv.client.discovery.registration import RegistrationSet as Registrations  # noqa: F401
from twistedkv.client.discovery.registration import RegistrationSpec as Offer  # noqa: F401
