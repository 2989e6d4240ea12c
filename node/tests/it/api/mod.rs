//! The public API end to end: three nodes, real sockets, the generated gRPC client.

mod aggregates;
mod format;
mod leaders;
mod reads;
mod slices;
mod streams;
mod writes;
