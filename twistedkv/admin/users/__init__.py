"""Creates users with the permissions of a team, and invites them, for ``user invite`` and the console.

Permissions are only added, never narrowed, and each step can be repeated. So a second run completes a failed one.
"""
