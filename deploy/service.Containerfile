# The image that deployment.yaml and service.yaml name: a service and the CLI, which deploy/build.sh
# puts into dist/bin. For your service, put its static binary there, and change ENTRYPOINT.
#
#	docker build -f deploy/service.Containerfile -t notes:1 dist
#
# The base adds the CA certificates that S3 and PostgreSQL over TLS need.
FROM gcr.io/distroless/static-debian13
COPY bin/ /usr/local/bin/
ENV PATH=/usr/local/bin
USER 7400:7400
ENTRYPOINT ["notes"]
