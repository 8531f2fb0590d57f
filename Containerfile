# Three images, which differ only in their user, folders and command:
#
#     podman build -t quorate .          # or: docker build -f Containerfile -t quorate .
#     podman build --target kafka -t quorate-kafka .            # replaces apache/kafka in a compose file
#     podman build --target zookeeper -t quorate-zookeeper .    # replaces zookeeper
#
# BASE is an image with Python 3.11 or newer. PIP_INDEX_URL overrides pip's default package index.

ARG BASE=python:3.13-slim

FROM ${BASE} AS build
ARG PIP_INDEX_URL
ENV PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1
WORKDIR /src
COPY requirements/runtime.txt requirements/regex.txt requirements/build.txt requirements/
RUN python3 -m venv /opt/quorate \
    && /opt/quorate/bin/pip install -r requirements/build.txt -r requirements/runtime.txt
RUN /opt/quorate/bin/pip install --only-binary :all: -r requirements/regex.txt \
    || echo "google-re2 has no wheel for this base image, so servers refuse regular expressions"
COPY pyproject.toml setup.py README.md LICENSE ./
COPY src src
# Remove the build tools, so that the final image does not contain them.
RUN /opt/quorate/bin/pip install --no-deps --no-build-isolation . \
    && /opt/quorate/bin/pip uninstall --yes setuptools pip \
    && python3 -m compileall -q /opt/quorate/lib

FROM ${BASE} AS runtime
COPY --from=build /opt/quorate /opt/quorate
ENV PATH=/opt/quorate/bin:$PATH PYTHONUNBUFFERED=1
STOPSIGNAL SIGTERM

# The user ID and the folders are those of Apache's and Confluent's images, so that their volumes can be reused.
FROM runtime AS kafka
RUN install -d -o 1000 -g 0 -m 775 /var/lib/kafka /var/lib/kafka/data /etc/kafka/secrets /mnt/shared/config \
    /bitnami/kafka
USER 1000:0
WORKDIR /var/lib/kafka
VOLUME /var/lib/kafka/data
EXPOSE 9092
ENTRYPOINT ["quorate"]
CMD ["kafka"]

# Like the official image, this one starts as root, takes over the data folders and continues as user 1000.
FROM runtime AS zookeeper
COPY deploy/zookeeper-entrypoint.sh /opt/quorate/
RUN install -d -o 1000 -g 0 -m 775 /conf /data /datalog /bitnami/zookeeper/data /var/lib/zookeeper/data \
    /var/lib/zookeeper/log
ENV ZOO_CONF_DIR=/conf
VOLUME /data /datalog /var/lib/zookeeper/data /var/lib/zookeeper/log
EXPOSE 2181 2888 3888 8080
ENTRYPOINT ["sh", "/opt/quorate/zookeeper-entrypoint.sh"]
CMD ["zookeeper"]

# The default image runs any server:
#
#     podman run -v ./conf:/conf:ro -v zookeeper:/data -p 2181:2181 quorate zookeeper /conf/zoo.cfg
FROM runtime
# The server's user owns /data, and therefore also a new volume that is mounted there.
RUN useradd --system --uid 10001 --home-dir /data --create-home quorate
USER quorate
WORKDIR /data
VOLUME /data
# SERVES is the address that the health check probes. Set it to the port of the server that the container runs.
ENV SERVES=127.0.0.1:2181
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s CMD ["sh", "-c", "exec quorate status \"$SERVES\""]
ENTRYPOINT ["quorate"]
CMD ["--help"]
