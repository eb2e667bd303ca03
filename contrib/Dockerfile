# docker build --tag twistedkv --file contrib/Dockerfile .
#
# Both stages need the same Python and the same release of Debian, because the compiled modules depend on its libc.
# Only the first has a C compiler.
FROM python:3.14-trixie AS build
COPY . /source
RUN HATCH_BUILD_HOOKS_ENABLE=1 pip wheel --no-deps --wheel-dir /wheels /source

FROM python:3.14-slim-trixie
COPY --from=build /wheels /wheels
# A read-only container cannot cache bytecode. pip writes it for the packages; the base has none for the standard library.
RUN pip install --no-cache-dir --only-binary :all: "$(echo /wheels/*.whl)[mysql,postgres,s3]" \
    && python -m compileall -q -x /site-packages/ "$(python -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')" \
    && twistedkv --version | grep --fixed-strings '(compiled)' \
    && useradd --uid 1000 --home-dir /var/lib/twistedkv --no-create-home twistedkv
# A new volume gets this owner and mode, so any UID can use it. A member makes its own files private.
RUN install --directory --owner=1000 --group=1000 --mode=0777 /var/lib/twistedkv

USER 1000
WORKDIR /var/lib/twistedkv
VOLUME /var/lib/twistedkv
EXPOSE 2379 2380
# Not in CMD, because any argument of `docker run` replaces all of it. Flags, variables and the file override these.
ENV TWISTEDKV_DEFAULT_DATA_DIR=/var/lib/twistedkv TWISTEDKV_DEFAULT_LISTEN_CLIENT_URLS=https://0.0.0.0:2379
# A UID without an entry in /etc/passwd would have no directory for the profiles of `tkv login`.
ENV HOME=/var/lib/twistedkv
# A member loads all keys before it is ready, which can take minutes.
HEALTHCHECK --interval=10s --timeout=15s --start-period=10m CMD ["python", "-Pm", "twistedkv.pod.health"]
# Options go to the server. Anything else is a command, such as `tkv version`.
ENTRYPOINT ["sh", "-c", "case $1 in '' | -*) exec twistedkv \"$@\";; *) exec \"$@\";; esac", "twistedkv"]
CMD []
