"""What a member does when its database seems to be damaged or lost.

``state`` lasts as long as the member's service, and decides when the member starts again. In that start, ``healer``
has the database checked by ``examination``, gets the data by ``fetching``, and puts it in place by ``replacement``.
Damage is found by the storage, which raises ``DamagedError``.
"""
