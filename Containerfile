# Three images, which differ only in their user, folders and commands, and in the outbox relay's packages:
#
#     podman build --format docker -t quorate .    # or: docker build -f Containerfile -t quorate .
#     podman build --target kafka -t quorate-kafka .            # replaces apache/kafka in a compose file
#     podman build --target zookeeper -t quorate-zookeeper .    # replaces zookeeper
#
# Without `--format docker`, podman and buildah drop the HEALTHCHECK of the default image.
#
# BASE is an image with Python 3.15 or newer. PIP_INDEX_URL overrides pip's default package index. The
# images run the full build, which takes minutes to compile; `--build-arg BUILD=default` takes seconds.

ARG BASE=python:3.15-slim

# Only this stage has a compiler and the build tools.
FROM ${BASE} AS build
RUN command -v gcc \
    || if command -v apk; then apk add --no-cache gcc musl-dev; \
    else apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev; fi
ARG PIP_INDEX_URL
ENV PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1
WORKDIR /src
COPY requirements/runtime.txt requirements/regex.txt requirements/build.txt requirements/compile.txt requirements/
RUN python3 -m venv /opt/tools \
    && /opt/tools/bin/pip install -r requirements/build.txt -r requirements/compile.txt \
    && python3 -m venv --without-pip /opt/quorate \
    && /opt/tools/bin/pip --python /opt/quorate install -r requirements/runtime.txt
RUN /opt/tools/bin/pip --python /opt/quorate install --only-binary :all: -r requirements/regex.txt \
    || echo "google-re2 has no wheel for this base image, so servers refuse regular expressions"
COPY pyproject.toml setup.py README.md LICENSE ./
COPY scripts/compile.py scripts/
COPY docs/fix/recipes.md docs/fix/
COPY src src
ARG BUILD=full
RUN QUORATE_BUILD=$BUILD /opt/tools/bin/pip wheel --no-deps --no-build-isolation --wheel-dir dist . \
    && /opt/tools/bin/pip --python /opt/quorate install --no-deps dist/*.whl \
    && python3 -m compileall -q /opt/quorate/lib \
    && /opt/quorate/bin/quorate --version | grep "($BUILD build)"

FROM ${BASE} AS runtime
COPY --from=build /opt/quorate /opt/quorate
ENV PATH=/opt/quorate/bin:$PATH PYTHONUNBUFFERED=1
STOPSIGNAL SIGTERM

# The commands that health checks and init containers call. As in the originals' images, there is no ENTRYPOINT, so a
# compose file's `command:` can be any program.
FROM runtime AS commands
RUN if command -v apk; then apk add --no-cache bash curl netcat-openbsd setpriv; \
    else apt-get update && apt-get install --yes --no-install-recommends curl netcat-openbsd \
    && rm -rf /var/lib/apt/lists/*; fi
COPY deploy/image/command.sh deploy/image/install.sh /opt/quorate/
RUN sh /opt/quorate/install.sh
RUN ln -s /opt/kafka/bin/* /opt/confluent/bin/* /usr/bin/
ENV PATH=$PATH:/opt/confluent/bin:/opt/kafka/bin:/opt/zookeeper/bin

# The user ID and the folders are those of Apache's and Confluent's images, so that their volumes can be reused.
FROM commands AS kafka
RUN install -d -o 1000 -g 0 -m 775 /var/lib/kafka /var/lib/kafka/data /etc/kafka /etc/kafka/secrets \
    /mnt/shared/config /bitnami/kafka /opt/kafka/config /kafka /kafka/data /tmp/kraft-combined-logs /tmp/kafka-logs
ENV QUORATE_IMAGE=kafka
USER 1000:0
VOLUME /var/lib/kafka/data
EXPOSE 9092
CMD ["/etc/kafka/docker/run"]

# Like the official image, this one starts as root, takes over the data folders and continues as user 1000.
FROM commands AS zookeeper
RUN install -d -o 1000 -g 0 -m 775 /conf /data /datalog /bitnami/zookeeper/data /var/lib/zookeeper/data \
    /var/lib/zookeeper/log
ENV QUORATE_IMAGE=zookeeper ZOO_CONF_DIR=/conf
VOLUME /data /datalog /var/lib/zookeeper/data /var/lib/zookeeper/log
EXPOSE 2181 2888 3888 8080
CMD ["zkServer.sh", "start-foreground"]

# Only the default image has these packages. Its base needs glibc, because confluent-kafka has no wheels for musl.
FROM build AS relay
COPY requirements/relay.txt requirements/
RUN /opt/tools/bin/pip --python /opt/quorate install --only-binary :all: --prefix /opt/relay -r requirements/relay.txt

# The default image runs any server, or the outbox's relay:
#
#     podman run -v ./conf:/conf:ro -v zookeeper:/data -p 2181:2181 quorate zookeeper /conf/zoo.cfg
#     podman run --no-healthcheck -e DATABASE_URL -e KAFKA_BOOTSTRAP_SERVERS quorate outbox relay
FROM runtime
COPY --from=relay /opt/relay/lib /opt/quorate/lib
# The server's user owns /data, and therefore also a new volume that is mounted there.
RUN useradd --system --uid 10001 --home-dir /data --create-home quorate
USER quorate
WORKDIR /data
VOLUME /data
# SERVES is the address that the health check probes. Set it to the port of the server that the container runs.
# A relay is no server, so its container must disable the health check.
ENV SERVES=127.0.0.1:2181
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s CMD ["sh", "-c", "exec quorate status --members-only \"$SERVES\""]
ENTRYPOINT ["quorate"]
CMD ["--help"]
