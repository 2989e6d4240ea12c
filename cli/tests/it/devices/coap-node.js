// npm's coap-node as the thing `sensor`. The argument is the gateway's port.

// It would listen on all interfaces, and examine them.
process.env.npm_lifecycle_event = "test";
const { Socket } = require("dgram");
const bind = Socket.prototype.bind;
Socket.prototype.bind = function (port, ...rest) {
  const callback = [port, ...rest].find((argument) => typeof argument === "function");
  return bind.call(this, Number(port?.port ?? port) || 0, "127.0.0.1", callback);
};

const objects = new (require("smartobject"))();
objects.init(3303, 0, {
  5700: 21.5,
  5750: "cellar",
  5605: { exec: (...rest) => objects.write(3303, 0, 5700, 30.25, () => rest.pop()(null)) },
});
objects.init(3308, 0, { 5900: 18.5 });
const node = new (require("coap-node"))("sensor", objects);
const report = (step) => (error, response) => console.log(step, error ?? response.status);
node.register("127.0.0.1", Number(process.argv[2]), report("register"));
process.on("SIGUSR2", () => node.deregister(report("deregister")));
