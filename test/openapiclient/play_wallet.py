"""Calls the wallet service through the client generated from its OpenAPI document. Every status must be
documented, and every response must have the documented names and types."""

import importlib
import sys

import gameclient.models as m
from gameclient import AuthenticatedClient, Client

client = AuthenticatedClient(base_url=sys.argv[1], token=sys.argv[2], timeout=60)
paths = client.get_httpx_client().get("/openapi.json").json()["paths"]
documented = {o["operationId"].lower(): o["responses"] for item in paths.values() for o in item.values() if "operationId" in o}


def call(operation, code, headers=None, client=client, **arguments):
    """Calls an operation, checks its status and headers against the document, and returns the body."""
    module = importlib.import_module(f"gameclient.api.wallet_service.wallet_service_{operation}")
    response = module.sync_detailed(client=client, **arguments)
    assert response.status_code == code, f"{operation}: {response.status_code} {response.content}"
    described = documented[f"walletservice_{operation}"][str(code)]
    for name, value in (headers or {}).items():
        assert name in described["headers"] and response.headers[name] == value, (name, described, response.headers)
    # The client puts a field that the document lacks into additional_properties.
    assert not getattr(response.parsed, "additional_properties", None), response.parsed
    return response.parsed


limits = m.WalletV1Limits(per_day=100, per_year="9000")
body = m.WalletServiceOpenBody(id="w", balance_cents=500, display_title="Main", spending_limits=limits)
for _ in range(2):
    wallet = call("open", 201, {"Location": "/wallets/w"}, body=body, idempotency_key="open")
    assert (wallet.balance_cents, wallet.display_title, wallet.spending_limits) == (500, "Main", limits), wallet
assert call("open", 422, body=body).code == 6
assert m.WalletV1Wallet.__annotations__["balance_cents"].startswith("int"), m.WalletV1Wallet.__annotations__

receipt = call("post", 201, {"X-Balance": "300"}, wallet_id="w", body=m.WalletServicePostBody(amount_cents=-200))
assert receipt.new_balance == 300, receipt
assert call("post", 402, wallet_id="w", body=m.WalletServicePostBody(amount_cents=-301)).code == 9
assert call("post", 422, wallet_id="w", body=m.WalletServicePostBody(amount_cents=2**53 + 1)).code == 3

wallet = call("update", 200, id="w", body=m.WalletV1Wallet(display_title="Spare", memo="x"), update_mask="displayTitle")
assert (wallet.display_title, wallet.memo) == ("Spare", ""), wallet
assert call("get", 200, {"Cache-Control": "private, max-age=60"}, id="w") == wallet
assert call("get_1", 200, id="w") == limits

assert call("ensure", 201, {"Content-Language": "pt"}, id="v", opening_cents=7).balance_cents == 7
assert call("ensure", 200, id="v", opening_cents=8).balance_cents == 7
assert call("ensure", 451, id="refused-451").code == 7

assert {} in paths["/wallets/{id}"]["get"]["security"] and "security" not in paths["/wallets/{id}"]["delete"]
anonymous = Client(base_url=sys.argv[1], timeout=60)
assert call("get", 200, {"Cache-Control": "public, max-age=60, s-maxage=600"}, client=anonymous, id="w") == wallet

assert call("close", 204, id="w") is None
assert call("get", 410, id="w").code == 5
print("the generated client agrees with the server")
