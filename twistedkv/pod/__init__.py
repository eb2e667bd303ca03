"""The command of the Helm chart's pods, which decides how a member without data begins, and then becomes that member.

All pods of a StatefulSet have the same options at every start, so the options cannot say whether an empty volume is new
or lost. This package finds out. It runs before the member and without a reactor, so its functions block. The members of
``contrib/compose-cluster.yaml`` start in the same way, and ``health`` is the health check of the image.
"""
