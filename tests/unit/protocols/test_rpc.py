"""The table of a server's methods, and the checks of their calls."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.calls import RecordedCall
from twistedkv.pb.methods import PUT, RANGE
from twistedkv.protocols.rpc import Call, CallHeaders, Check, Handler, MethodTable, ServerMethod


class MethodTableTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.passed: list[str] = []
        self.method = ServerMethod(PUT, lambda call: self.passed.append("service"))
        self.table = MethodTable([self.method])

    def check(self, name: str) -> Check:
        def check(method: ServerMethod, handler: Handler) -> Handler:
            def checked(call: Call) -> None:
                self.passed.append(name)
                handler(call)

            return checked

        return check

    def test_method_registered_twice_is_refused(self) -> None:
        """Two methods with the same path are refused."""
        with self.assertRaisesRegex(ValueError, "registered twice"):
            MethodTable([self.method, self.method])

    def test_method_is_found_by_path(self) -> None:
        """A method is found by the path of the request."""
        self.assertIs(self.table.find(CallHeaders(PUT.path, {}, None)), self.method)
        self.assertIsNone(self.table.find(CallHeaders(RANGE.path, {}, None)))

    def test_checks_run_in_order(self) -> None:
        """Calls pass the checks in their order before they reach the service. New checks replace the earlier ones."""
        self.table.set_checks([self.check("first"), self.check("second")])
        RecordedCall(self.method).run()
        self.assertEqual(self.passed, ["first", "second", "service"])
        self.table.set_checks([])
        self.assertIs(self.method.handler, self.method.service)
