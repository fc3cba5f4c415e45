# A minimal image of `quorate`. Build it in the source directory: docker build -f examples/Dockerfile -t quorate .
FROM rust:1-slim-trixie AS build
WORKDIR /source
COPY . .
RUN cargo install --path agent --locked --profile dist --root /built
RUN .ci/notices > /built/THIRD-PARTY-NOTICES

FROM debian:trixie-slim
COPY --from=build /built/bin/quorate /usr/local/bin/
COPY --from=build /source/LICENSE /built/THIRD-PARTY-NOTICES /usr/share/doc/quorate/
# For HTTPS checks, and for views with sslmode=verify-full.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
RUN install -d -o 7373 -g 7373 -m 700 /var/lib/quorate
# Numeric, so that Kubernetes can verify that the user is not root.
USER 7373:7373
# `agent --dev` keeps its certificate authority in the home directory.
ENV HOME=/var/lib/quorate
VOLUME ["/var/lib/quorate"]
EXPOSE 7373/udp
# On SIGTERM the agent transfers leadership and exits. It remains a member.
STOPSIGNAL SIGTERM
# Passes if the agent responds, even without a quorum, since a restart would not help then. Startup may wait for disk space or DNS.
HEALTHCHECK --start-period=1h CMD ["quorate", "status", "--timeout", "10s"]
ENTRYPOINT ["quorate"]
