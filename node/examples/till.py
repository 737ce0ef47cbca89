#!/usr/bin/env python3
"""A till that books sales at its edge, and a head office that adds them up at a hub. Standard library only.

    export ROOT_PEM=/var/lib/driftless/identity/root.pem
    export TOKEN=$(driftless token create --user till-1 --role operator@default --at edges)
    python3 till.py https://127.0.0.1:7421 default/store-17 sell RECEIPT ARTICLE CENTS

    export TOKEN=$(driftless token create --user office --role viewer@default)
    python3 till.py https://hub-eu:7421 default/store-17 turnover
"""
import json
import os
import ssl
import sys
import urllib.error
import urllib.request

node, site, command, *arguments = sys.argv[1:]
tls = ssl.create_default_context(cafile=os.environ["ROOT_PEM"])


def call(path, body=None):
    headers = {"Authorization": "Bearer " + os.environ["TOKEN"], "Content-Type": "application/json"}
    request = urllib.request.Request(node + path, body and json.dumps(body).encode(), headers)
    with urllib.request.urlopen(request, context=tls, timeout=30) as response:
        return json.load(response)


def sell(receipt, article, cents):
    """Books a sale and its stock together. The receipt makes it safe to repeat after a timeout."""
    operations = [
        {"op": "create", "key": f"shop/receipts/{receipt}", "value": True},
        {"op": "add", "key": f"shop/stock/{article}", "path": "/count", "value": -1},
        {"op": "append", "key": "shop/sales", "value": {"article": article, "cents": int(cents)}},
    ]
    try:
        call(f"/v1/transactions/{site}", {"reason": f"sale {receipt}", "operations": operations})
        print("booked")
    except urllib.error.HTTPError as error:
        status = json.load(error)
        if status["reason"] != "AlreadyExists":
            sys.exit(status["message"])
        print("already booked")


def turnover():
    """Adds up the log of sales. A real consumer saves the cursor together with the sum."""
    cents, cursor = 0, "start"
    while (page := call(f"/v1/logs/{site}/shop/sales?cursor={cursor}"))["events"]:
        cents += sum(event["value"]["cents"] for event in page["events"])
        cursor = page["cursor"]
    print(cents)


{"sell": sell, "turnover": turnover}[command](*arguments)
