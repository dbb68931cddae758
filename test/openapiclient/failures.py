"""Calls each scripted edge once through retry.py, and prints the outcome. An argument is ADDRESS,KEY,TIMEOUT."""
import sys

import grpc

from retry import RETRY_POLICY, Committed, UnknownOutcome, call, channel_options

RETRY_POLICY.update(maxAttempts=3, initialBackoff="0.02s")  # grpcio hangs if a pause rounds to 0 ms
for argument in sys.argv[1:]:
    address, key, timeout = argument.split(",")
    with grpc.insecure_channel(address, options=channel_options()) as channel:
        grpc.channel_ready_future(channel).result()
        try:
            call(channel.unary_unary("/bank.Bank/Pay"), b"", key or None, float(timeout))
            print("outcome", 0)
        except grpc.RpcError as e:
            print("outcome", e.code().value[0])
        except Committed:
            print("outcome committed")
        except UnknownOutcome as e:
            print("outcome unknown", e.args[0])
