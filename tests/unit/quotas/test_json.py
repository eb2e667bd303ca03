"""The responses of the service Quotas at the JSON gateway."""

import json

from google.protobuf.json_format import MessageToDict
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.api.http.jsonpb import to_json
from twistedkv.pb.quotas_pb2 import ListQuotasResponse, Quota, Use, UserUse


class JSONTests(SynchronousTestCase):
    def test_rates(self) -> None:
        """Rates with fractions, and limits of 0, are written as protobuf's own encoder writes them."""
        row = UserUse(limits=Quota(user="shop", watches=0), use=Use(writes=0.2, reads=5000, leases=3))
        response = ListQuotasResponse(users=[row])
        self.assertEqual(json.loads(to_json(response)), MessageToDict(response, preserving_proto_field_name=True))
