"""A transform function, as it would run in Lambda."""

import base64


def shout(event, _context):
    def transform(record):
        data = base64.b64decode(record["data"])
        result = {b"drop": "Dropped", b"fail": "ProcessingFailed"}.get(data, "Ok")
        return {"recordId": record["recordId"], "result": result, "data": base64.b64encode(data.upper()).decode()}

    return {"records": [transform(record) for record in event["records"]]}
