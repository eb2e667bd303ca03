"""gRPC server reflection, versions v1 and v1alpha: lists the services and returns their ``.proto`` descriptors.

Generic tools such as grpcurl need it to call methods without ``.proto`` files. Source: grpc/grpc
``doc/server-reflection.md``.
"""

from collections.abc import Iterable
from functools import partial
from typing import Any

from google.protobuf.descriptor import FileDescriptor

from twistedkv.errors import Code
from twistedkv.pb import reflection_v1_pb2, reflection_v1alpha_pb2
from twistedkv.pb.methods import OPEN, Method, StreamingKind
from twistedkv.pb.pool import Default
from twistedkv.protocols.rpc import Call, ServerMethod


class ReflectionService:
    """Both versions of the reflection service.

    Args:
        services: full names of the server's services; the two reflection services are added.
    """

    def __init__(self, services: Iterable[str]) -> None:
        self._pool = Default()
        self._services = sorted({*services, *map(_service, _VERSIONS)})

    def methods(self) -> list[ServerMethod]:
        """The methods of both versions, for the method table."""
        return [ServerMethod(_method(module), partial(self._open, module)) for module in _VERSIONS]

    def _open(self, module: Any, call: Call) -> None:
        def on_message(message: bytes) -> None:
            request = module.ServerReflectionRequest.FromString(message)
            response = module.ServerReflectionResponse(valid_host=request.host, original_request=request)
            self._answer(request, response)
            call.send(response.SerializeToString())

        call.on_message = on_message
        call.on_half_close = call.finish

    def _answer(self, request: Any, response: Any) -> None:
        try:
            match request.WhichOneof("message_request"):
                case "list_services":
                    for name in self._services:
                        response.list_services_response.service.add(name=name)
                case "file_by_filename":
                    self._describe(self._pool.FindFileByName(request.file_by_filename), response)
                case "file_containing_symbol":
                    self._describe(self._file_with(request.file_containing_symbol), response)
                case "all_extension_numbers_of_type":
                    name = request.all_extension_numbers_of_type
                    self._pool.FindMessageTypeByName(name)
                    response.all_extension_numbers_response.base_type_name = name  # etcd's messages have no extensions.
                case "file_containing_extension":
                    raise KeyError(request.file_containing_extension.containing_type)
                case _:
                    response.error_response.error_code = Code.INVALID_ARGUMENT
                    response.error_response.error_message = "the request is empty"
        except KeyError as error:
            response.error_response.error_code = Code.NOT_FOUND
            response.error_response.error_message = f"not found: {error.args[0]}"

    def _file_with(self, symbol: str) -> FileDescriptor:
        try:
            return self._pool.FindFileContainingSymbol(symbol)
        except KeyError:
            # The pool cannot find methods by name, so look up their service.
            return self._pool.FindServiceByName(symbol.rpartition(".")[0]).file

    def _describe(self, file: FileDescriptor, response: Any) -> None:
        found: dict[str, bytes] = {}

        def add(descriptor: FileDescriptor) -> None:
            if descriptor.name not in found:
                found[descriptor.name] = descriptor.serialized_pb
                for dependency in descriptor.dependencies:
                    add(dependency)

        add(file)
        response.file_descriptor_response.file_descriptor_proto.extend(found.values())


_VERSIONS = (reflection_v1_pb2, reflection_v1alpha_pb2)


def _service(module: Any) -> str:
    return f"{module.DESCRIPTOR.package}.ServerReflection"


def _method(module: Any) -> Method[Any, Any]:
    request, response = module.ServerReflectionRequest, module.ServerReflectionResponse
    return Method(f"/{_service(module)}/ServerReflectionInfo", request, response, access=OPEN, kind=StreamingKind.BIDI)
