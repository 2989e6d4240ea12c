"""Calls AWS's `iot` API on a gateway, and prints the response: iot_api.py PORT METHOD PATH BODY"""

import sys
from http.client import OK, HTTPConnection

if __name__ == "__main__":
    port, method, path, body = sys.argv[1:]
    connection = HTTPConnection("127.0.0.1", int(port), timeout=60)
    connection.request(method, path, body)
    response = connection.getresponse()
    text = response.read().decode()
    assert response.status == OK, text
    print(text)
