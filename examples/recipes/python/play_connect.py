"""Plays the game against an edge, using the client that Connect's generator made from the exported .proto files."""

import sys

from connectrpc.client import ResponseMetadata
from connectrpc.code import Code
from connectrpc.codec import proto_json_codec
from connectrpc.errors import ConnectError
from connectrpc.protocol import ProtocolType
from protobuf import Registry

from gen.google.rpc.error_details_pb import ErrorInfo
from gen.rkcy.edge.v1.push_connect import PushServiceClientSync
from gen.rkcy.edge.v1.push_pb import InstanceEvent, SubscribeRequest
from gen.rkcy.edge.v1.read_connect import ReadServiceClientSync
from gen.rkcy.edge.v1.read_pb import ReadRequest
from gen.rpg.v1.edge_connect import RpgServiceClientSync
from gen.rpg.v1.edge_pb import CreateCharacterRequest, CreatePlayerRequest, FundCharacterRequest, ReadPlayerRequest
from gen.rpg.v1.model_pb import Character, Currency, Player


def play(name, **options):
    game, reads, push = (client(sys.argv[1], timeout_ms=120_000, **options) for client in (RpgServiceClientSync, ReadServiceClientSync, PushServiceClientSync))
    assert game.create_player(CreatePlayerRequest(player=Player(id=name, username=name))).username == name
    game.create_character(CreateCharacterRequest(character=Character(id=name, player_id=name, fullname=name)))

    # Errors have a code and details.
    try:
        game.read_player(ReadPlayerRequest(id="nobody"))
        raise AssertionError("found a player that does not exist")
    except ConnectError as e:
        assert e.code == Code.NOT_FOUND and e.details[0].value(ErrorInfo).reason == "NOT_FOUND", e

    # A retry with the same idempotency key takes effect once.
    events = push.subscribe(SubscribeRequest(concern="character", key=name))
    assert next(events).instance.unpack(Character).fullname == name
    for replayed in (None, "true"):
        with ResponseMetadata() as response:
            funded = game.fund_character(FundCharacterRequest(id=name, currency=Currency(gold=5)), headers={"idempotency-key": name})
        assert funded.currency.gold == 5 and response.headers.get("idempotent-replayed") == replayed, (funded, response.headers)
    assert response.headers["rkcy-txn-id"], response.headers

    # The subscription reports the change.
    event = next(e for e in events if e.kind != InstanceEvent.Kind.HEARTBEAT)
    assert event.kind == InstanceEvent.Kind.CHANGED and event.instance.unpack(Character).currency.gold == 5, event
    events.close()

    # Connect can send a read as a GET.
    found = reads.read(ReadRequest(concern="character", keys=[name]), use_get="protocol" not in options)
    assert found.results[0].instance.unpack(Character).currency.gold == 5, found
    print(name, "passed")


play("connect-binary")
play("connect-json", codec=proto_json_codec(Registry(Character)))
play("grpc-web", protocol=ProtocolType.GRPC_WEB)
