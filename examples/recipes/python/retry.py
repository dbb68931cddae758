"""Safe retries for a stock gRPC client. docs/reference/clients.md links to this file."""
import json, secrets, time, uuid

import grpc

RETRY_POLICY = {
    "maxAttempts": 5, "initialBackoff": "1s", "backoffMultiplier": 2, "maxBackoff": "10s",
    "retryableStatusCodes": ["UNAVAILABLE", "RESOURCE_EXHAUSTED", "INTERNAL"],
}


class UnknownOutcome(Exception):
    """The request may have taken effect. Its argument is the key with which to repeat it."""


class Committed(Exception):
    """The request has taken effect, but its response is lost. Do not repeat it, and do not report a failure."""


def channel_options():
    config = {"loadBalancingConfig": [{"round_robin": {}}], "methodConfig": [{"name": [{}], "retryPolicy": RETRY_POLICY}]}
    return [("grpc.service_config", json.dumps(config))]


def new_key():
    uuid7 = uuid.UUID(int=time.time_ns() // 10**6 << 80 | 7 << 76 | 2 << 62 | secrets.randbits(62))
    return f"{uuid7}#random"


def call(method, request, key=None, timeout=30, metadata=()):
    definite = ["recorded"] if key else ["recorded", "rejected"]  # a given key may have been used before
    key = key or new_key()
    try:
        return method(request, metadata=[("idempotency-key", key), *metadata], timeout=timeout)
    except grpc.RpcError as e:
        outcome = dict(e.trailing_metadata() or ()).get("rkcy-outcome")
        if outcome == "committed":
            raise Committed(key) from e
        if outcome in definite:
            raise
        raise UnknownOutcome(key) from e
