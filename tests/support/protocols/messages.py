"""Protobuf messages with random fields."""

import random
import string

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

TEXT = string.ascii_letters + '<>&"\\/\n\t\x01\x7fé\u2028😀'
RANGES = {
    FieldDescriptor.CPPTYPE_INT32: (-(1 << 31), (1 << 31) - 1),
    FieldDescriptor.CPPTYPE_INT64: (-(1 << 63), (1 << 63) - 1),
    FieldDescriptor.CPPTYPE_UINT32: (0, (1 << 32) - 1),
    FieldDescriptor.CPPTYPE_UINT64: (0, (1 << 64) - 1),
}


def scalar(field: FieldDescriptor, dice: random.Random) -> object:
    """A value for ``field``; zero now and then."""
    if field.cpp_type in RANGES:
        low, high = RANGES[field.cpp_type]
        return dice.choice((0, 1, low, high, dice.randint(low, high)))
    if field.cpp_type == FieldDescriptor.CPPTYPE_BOOL:
        return dice.random() < 0.5
    if field.cpp_type == FieldDescriptor.CPPTYPE_DOUBLE:
        return dice.choice((0.0, dice.uniform(-10, 10)))
    if field.cpp_type == FieldDescriptor.CPPTYPE_ENUM:
        return dice.choice((*(value.number for value in field.enum_type.values), 99))
    if field.type == FieldDescriptor.TYPE_BYTES:
        return dice.randbytes(dice.randrange(8))
    return "".join(dice.choice(TEXT) for _ in range(dice.randrange(6)))


def filled(message: Message, dice: random.Random, depth: int = 0) -> Message:
    """``message`` with some of its fields set."""
    for field in message.DESCRIPTOR.fields:
        if dice.random() < 0.4:
            continue
        if field.message_type is not None:
            if depth < 4:
                part = getattr(message, field.name)
                for _ in range(dice.randrange(3) if field.is_repeated else 1):
                    element = part.add() if field.is_repeated else part
                    element.SetInParent()
                    filled(element, dice, depth + 1)
        elif field.is_repeated:
            getattr(message, field.name).extend(scalar(field, dice) for _ in range(dice.randrange(3)))
        else:
            setattr(message, field.name, scalar(field, dice))
    return message
