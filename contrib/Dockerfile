# docker build --tag twistedkv --file contrib/Dockerfile .
FROM python:3.11-slim AS build
COPY . /source
RUN pip wheel --no-deps --wheel-dir /wheels /source

FROM python:3.11-slim
COPY --from=build /wheels /wheels
RUN pip install --no-cache-dir "$(echo /wheels/*.whl)[postgres,s3]" \
    && useradd --uid 1000 --home-dir /var/lib/twistedkv --create-home twistedkv

USER 1000
WORKDIR /var/lib/twistedkv
VOLUME /var/lib/twistedkv
EXPOSE 2379 2380
# Not in CMD, because any argument of `docker run` replaces all of it. Flags, variables and the file override these.
ENV TWISTEDKV_DEFAULT_DATA_DIR=/var/lib/twistedkv TWISTEDKV_DEFAULT_LISTEN_CLIENT_URLS=https://0.0.0.0:2379
ENTRYPOINT ["twistedkv"]
CMD []
