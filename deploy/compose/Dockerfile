FROM scratch
COPY bin/ /bin/
ENTRYPOINT ["counter"]
