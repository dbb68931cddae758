"""Plays the game with grpcio's generated stubs and retry.py. The edge loses the first response for each new player."""
import sys

import grpc

from retry import RETRY_POLICY, call, channel_options
from rpg.v1.edge_pb2 import CreatePlayerRequest, ReadPlayerRequest
from rpg.v1.edge_pb2_grpc import RpgServiceStub

RETRY_POLICY["initialBackoff"] = "0.01s"
rpg = RpgServiceStub(grpc.insecure_channel(sys.argv[1], options=channel_options()))
player = call(rpg.CreatePlayer, CreatePlayerRequest(player={"username": "anna"}))
assert player.username == "anna", player

try:
    call(rpg.CreatePlayer, CreatePlayerRequest(player={"username": "anna"}))
    sys.exit("the name was given out twice")
except grpc.RpcError as e:
    assert e.code() == grpc.StatusCode.ALREADY_EXISTS, e

try:
    rpg.CreatePlayer(CreatePlayerRequest(player={"username": "bob"}))
    sys.exit("a write without a key was repeated")
except grpc.RpcError as e:
    assert "idempotency-key" in e.details(), e

try:
    rpg.ReadPlayer(ReadPlayerRequest(id="long"))
    sys.exit("the edge was to respond with a long error")
except grpc.RpcError as e:
    assert e.code() == grpc.StatusCode.FAILED_PRECONDITION, e
