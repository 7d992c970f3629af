# See docs/install.md.
# Only BuildKit sets BUILDPLATFORM and TARGETARCH. Other builders use their own architecture.
FROM --platform=${BUILDPLATFORM:-linux} golang:1.27 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
# Go records the commit, but fails if .git refers to files outside the build context.
RUN git status >/dev/null 2>&1 || rm -rf .git
ARG TARGETARCH
RUN GOARCH=$TARGETARCH packaging/image-root /image && mkdir /volume

FROM scratch
COPY --from=build /image /
COPY --from=build --chown=65532:65532 /volume /var/lib/qserver
USER 65532:65532
ENV QSERVER_CONFIG=/etc/qserver/qserver.yaml
VOLUME /var/lib/qserver
EXPOSE 11211 1978
# A full disk is not unhealthy: workers must stay connected to free it.
HEALTHCHECK --interval=10s --timeout=15s --start-period=10m CMD ["/usr/bin/qserver", "health", "-workers"]
ENTRYPOINT ["/usr/bin/qserver"]
