# An image that runs any Quorate server:
#
#     podman build -t quorate .          # or: docker build -f Containerfile -t quorate .
#     podman run -v ./conf:/conf:ro -v zookeeper:/data -p 2181:2181 quorate zookeeper /conf/zoo.cfg
#
# BASE is an image with Python 3.11 or newer. PIP_INDEX_URL overrides pip's default package index.

ARG BASE=docker.io/library/python:3.13-slim

FROM ${BASE} AS build
ARG PIP_INDEX_URL
ENV PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1
WORKDIR /src
COPY requirements/runtime.txt requirements/build.txt requirements/
RUN python3 -m venv /opt/quorate \
    && /opt/quorate/bin/pip install -r requirements/build.txt -r requirements/runtime.txt
COPY pyproject.toml README.md LICENSE ./
COPY src src
# Remove the build tools, so that the final image does not contain them.
RUN /opt/quorate/bin/pip install --no-deps --no-build-isolation . \
    && /opt/quorate/bin/pip uninstall --yes setuptools pip \
    && python3 -m compileall -q /opt/quorate/lib

FROM ${BASE}
COPY --from=build /opt/quorate /opt/quorate
# The server's user owns /data, and therefore also a new volume that is mounted there.
RUN useradd --system --uid 10001 --home-dir /data --create-home quorate
USER quorate
WORKDIR /data
VOLUME /data
# SERVES is the address that the health check probes. Set it to the port of the server that the container runs.
ENV PATH=/opt/quorate/bin:$PATH PYTHONUNBUFFERED=1 SERVES=127.0.0.1:2181
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s CMD ["sh", "-c", "exec quorate status \"$SERVES\""]
STOPSIGNAL SIGTERM
ENTRYPOINT ["quorate"]
CMD ["--help"]
