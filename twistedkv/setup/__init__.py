"""``tkv setup``: installs a production member as a service of systemd.

Each step is a piece of shell script, so ``--dry-run`` prints exactly what would run.

- ``options.py`` combines the command's options with the files that exist.
- ``checks.py`` finds mistakes before anything is written. ``probe.py`` is its part that runs as the service's user.
- ``plan.py`` lists the steps, ``templates.py`` has the text of their files, and ``steps.py`` runs them.
"""
