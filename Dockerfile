# An image with the programs braid, braid-worker, braid-gateway, braid-device, DuckDB and libjq, on Debian. There are two ways to build it:
#
#   ./scripts/package                 uses the program that this script has just compiled for the other packages
#   docker build -t braid .           compiles a plain build in a container (docs/operate/platforms.md)
#
# Needs BuildKit, which skips the stage that is not used.
ARG PROGRAM=compiled

FROM rust:1-bookworm AS compiled
# For `braid --version`: docker build --build-arg BUILD_COMMIT="$(git rev-parse --short HEAD)"
ARG BUILD_COMMIT
WORKDIR /src
COPY . .
RUN bash -c 'source scripts/setup && cargo build --profile plain --locked --workspace --bin braid --bin braid-worker --bin braid-gateway --bin braid-device' && \
    install -D -t /program/usr/bin target/plain/braid target/plain/braid-worker target/plain/braid-gateway target/plain/braid-device && \
    install -D -t /program/usr/lib/braid "$(scripts/duckdb)" "$(scripts/libjq)" && \
    install -Dm644 -t /program/usr/share/doc/braid packaging/duckdb-LICENSE packaging/jq-LICENSE && \
    scripts/licences >/program/usr/share/doc/braid/third-party-LICENSE && \
    scripts/ca-bundle /program

FROM scratch AS packaged
COPY dist/image /program

FROM ${PROGRAM} AS program

FROM debian:bookworm-slim
RUN useradd --system --uid 7070 --home-dir /var/lib/braid --create-home braid && \
    install -d -o braid -g braid /var/lib/braid-worker
COPY --from=program /program /
USER braid
ENV BRAID_DATA_DIR=/var/lib/braid
VOLUME /var/lib/braid
# For clients. `docker run -P` publishes it on all addresses; the ports for other nodes and for metrics must not be.
EXPOSE 7070
STOPSIGNAL SIGTERM
ENTRYPOINT ["braid"]
CMD ["node"]
