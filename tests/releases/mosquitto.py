"""Shell commands with which a thing uses a gateway, through mosquitto's clients."""

from cluster import TIMEOUT_S


def publish(thing: str, topic: str, flags: str, port: str = "$MQTT_PORT") -> str:
    return f"mosquitto_pub {_connection(thing, port)} -t '{topic}' {flags}"


def subscribe(thing: str, topic: str, flags: str, port: str = "$MQTT_PORT") -> str:
    return f"mosquitto_sub {_connection(thing, port)} -W {TIMEOUT_S // 2} -t '{topic}' {flags}"


def shadow(thing: str, operation: str, document: str, port: str = "$MQTT_PORT") -> str:
    return request(thing, f"shadow/{operation}", document, port)


def request(thing: str, operation: str, document: str, port: str = "$MQTT_PORT") -> str:
    """Prints the accepted response. It has its own client id, and so leaves the thing's session alone."""
    topic = f"$aws/things/{thing}/{operation}"
    flags = f"-i {thing}.shadow -W {TIMEOUT_S // 2} -t '{topic}' -e '{topic}/accepted' -m '{document}'"
    return f"mosquitto_rr {_connection(thing, port)} {flags}"


def _connection(thing: str, port: str) -> str:
    return f"-h 127.0.0.1 -p {port} -V 5 -q 1 --cafile devices-ca.pem --cert {thing}.pem --key {thing}.key"
