"""Signs certificates, and keeps them in the files of one machine. Nothing here knows of other members.

The time is always passed in, because a member's clock is its platform's. The functions that use files block.
"""
