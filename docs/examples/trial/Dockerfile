# Your application's image, with the `tristream` binary. That needs the C library of Debian 12 or later.
ARG TRISTREAM_IMAGE=tristream:latest
FROM $TRISTREAM_IMAGE AS tristream

FROM python:3.15-slim
RUN pip install --no-cache-dir boto3
COPY orders.py /app/
COPY --from=tristream /usr/local/bin/tristream /usr/local/bin/
USER 1000
