"""Plays the game against an edge, using the client generated from its OpenAPI document."""

import importlib
import sys
import time

import gameclient.models as m
from gameclient import Client

client = Client(base_url=sys.argv[1], timeout=60)


def call(service, operation, code, **arguments):
    """Calls an operation, checks the HTTP status, and returns the body and headers."""
    module = importlib.import_module(f"gameclient.api.{service}.{service}_{operation}")
    response = module.sync_detailed(client=client, **arguments)
    assert response.status_code == code, f"{operation}: {response.status_code} {response.content}"
    return response.parsed, response.headers


def rpg(operation, code, **arguments):
    return call("rpg_service", operation, code, **arguments)


def reason(status):
    assert isinstance(status, m.GoogleRpcStatus), status
    return next(d["reason"] for d in status.details if "reason" in d)


player, headers = rpg("create_player", 200, body=m.RpgV1Player(id="anna", username="anna01"))
assert player.username == "anna01" and headers["ETag"] == '"1"', (player, headers)
for name in ("c1", "c2"):
    hero = m.RpgV1Character(id=name, player_id="anna", fullname=name, currency=m.RpgV1Currency(gold="100"))
    created, headers = rpg("create_character", 200, body=hero, idempotency_key=f"make-{name}")
    assert created.currency.gold == "100", created
again, headers = rpg("create_character", 200, body=hero, idempotency_key="make-c2")
assert again == created and headers["Idempotent-Replayed"] == "true", headers

# Versions.
seen, headers = rpg("read_character", 200, id="c1")
tag = headers["ETag"]
rpg("read_character", 304, id="c1", if_none_match=tag)
changed, _ = rpg("update_character", 200, id="c1", body=m.RpgV1Character(fullname="Thora"), if_match=tag)
assert changed.fullname == "Thora" and changed.currency.gold == "100", changed
status, _ = rpg("update_character", 412, id="c1", body=m.RpgV1Character(fullname="Brock"), if_match=tag)
assert reason(status) == "PRECONDITION_FAILED", status

# A transaction over two instances, and a transaction that aborts.
trade = m.RpgServiceTradeBody(
    lhs=m.RpgV1TradeSide(character_id="c1", currency=m.RpgV1Currency(gold="30")),
    rhs=m.RpgV1TradeSide(character_id="c2"),
)
done, _ = rpg("trade", 200, body=trade)
assert (done.lhs.currency.gold, done.rhs.currency.gold) == ("70", "130"), done
trade.lhs.currency.gold = "1000"
status, _ = rpg("trade", 400, body=trade)
assert status.code == 9 and "70" in status.message, status
status, _ = rpg("read_character", 404, id="nobody")
assert status.code == 5, status

# The state of a transaction.
fund = m.RpgServiceFundCharacterBody(currency=m.RpgV1Currency(gold="5"))
_, headers = rpg("fund_character", 200, id="c1", body=fund)
for _ in range(600):
    ended, _ = call("transaction_service", "get_transaction", 200, id=headers["Rkcy-Txn-Id"])
    if ended.state == "STATE_COMMITTED":
        break
    time.sleep(0.1)
assert ended.state == "STATE_COMMITTED", ended

print("the generated client plays the game")
