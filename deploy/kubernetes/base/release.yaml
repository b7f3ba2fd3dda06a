# The jobs of a release: one creates database users, migrates, and grants rights, the other one sets the broker's users.
# Both can be repeated. New pods wait for them, and old pods keep working meanwhile.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: punctual-release
  labels: {punctual/first: "true"}
automountServiceAccountToken: false
---
apiVersion: batch/v1
kind: Job
metadata:
  name: punctual-release
  labels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: release, punctual/first: "true"}
spec:
  backoffLimit: 20  # PostgreSQL may need minutes on a new cluster
  activeDeadlineSeconds: 3600
  ttlSecondsAfterFinished: 60  # a job's image cannot be changed, so it must be gone before the next apply
  template:
    metadata:
      labels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: release}
    spec:
      restartPolicy: OnFailure
      serviceAccountName: punctual-release
      automountServiceAccountToken: false
      enableServiceLinks: false  # they would set variables such as PUNCTUAL_WEB_PORT, which look like settings
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - &permissions
          name: roles
          image: postgres:17
          env: [{name: ROLES_ONLY, value: "on"}]
          # postgresql.yaml sets passwords and connection limits, except for second users: see managed.roles there.
          command:
            - sh
            - -c
            - |
              PGPASSWORD=$(cat /run/secrets/superuser/password)
              export PGPASSWORD
              for name in WEB BEAT WORKER; do
                export "${name}_PASSWORD_SECOND=$(cat "/run/secrets/second/${name}_PASSWORD_SECOND")"
              done
              exec psql --no-psqlrc --quiet --file=/permissions/postgresql.sql \
                "host=punctual-postgresql-rw dbname=punctual user=postgres sslmode=verify-full \
                sslrootcert=/run/secrets/postgresql/ca.crt connect_timeout=10"
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 128Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: permissions, mountPath: /permissions, readOnly: true}
            - {name: superuser, mountPath: /run/secrets/superuser, readOnly: true}
            - {name: second-passwords, mountPath: /run/secrets/second, readOnly: true}
            - {name: postgresql-ca, mountPath: /run/secrets/postgresql, readOnly: true}
        - name: release
          image: punctual
          command: [alembic, upgrade, head]
          envFrom:
            - configMapRef: {name: punctual-release-settings}
          env:
            - {name: DATABASE_URL_FILE, value: /run/secrets/punctual/DATABASE_URL}
            # migrations use neither Redis nor RabbitMQ
            - {name: REDIS_URL, value: "redis://punctual-redis:6379/0"}
            - {name: BROKER_URL, value: "amqp://punctual-rabbitmq:5672/"}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            - {name: secrets, mountPath: /run/secrets/punctual, readOnly: true}
            - {name: postgresql-ca, mountPath: /run/secrets/postgresql, readOnly: true}
      containers:
        - <<: *permissions
          name: permissions
          env: [{name: ROLES_ONLY, value: "off"}]
      volumes:
        - name: tmp
          emptyDir: {sizeLimit: 64Mi}
        - name: permissions
          configMap:
            name: punctual-permissions
            items: [{key: postgresql.sql, path: postgresql.sql}]
        - name: secrets
          secret: {secretName: punctual-release, defaultMode: 0440}
        - name: superuser
          secret:
            secretName: punctual-postgresql-superuser
            defaultMode: 0440
            items: [{key: password, path: password}]
        - name: second-passwords
          secret: {secretName: punctual-second-passwords, defaultMode: 0440}
        - name: postgresql-ca
          secret:
            secretName: punctual-postgresql-ca
            items: [{key: ca.crt, path: ca.crt}]
---
apiVersion: batch/v1
kind: Job
metadata:
  name: punctual-broker-users
  labels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: broker-users, punctual/first: "true"}
spec:
  backoffLimit: 20
  activeDeadlineSeconds: 3600
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels: {app.kubernetes.io/name: punctual, app.kubernetes.io/component: broker-users}
    spec:
      restartPolicy: OnFailure
      # rabbitmqctl is an Erlang node with a long name, which needs a domain
      hostname: broker-users
      subdomain: punctual-rabbitmq-nodes
      serviceAccountName: punctual-release
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 999  # rabbitmq
        runAsGroup: 999
        fsGroup: 999
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: broker-users
          image: rabbitmq:4.3-management
          # Erlang accepts a cookie only from a file with owner-only access, which a volume of a Secret cannot provide.
          command:
            - sh
            - -c
            - |
              set -eu
              umask 077
              cat /run/secrets/cookie/.erlang.cookie >"$HOME/.erlang.cookie"
              for name in WEB BEAT WORKER FLOWER_BROKER; do
                export "${name}_PASSWORD=$(cat "/run/secrets/rabbitmq/${name}_PASSWORD")"
              done
              for name in WEB BEAT WORKER; do
                export "${name}_PASSWORD_SECOND=$(cat "/run/secrets/second/${name}_PASSWORD_SECOND")"
              done
              exec sh /permissions/rabbitmq.sh
          envFrom:
            - configMapRef: {name: punctual-release-settings}
          env:
            - {name: HOME, value: /tmp}
            - {name: QUEUES, value: default}
            - {name: RABBITMQ_USE_LONGNAME, value: "true"}
            - {name: RABBITMQ_NODENAME, value: rabbit@punctual-rabbitmq-server-0.punctual-rabbitmq-nodes.punctual}
          resources:
            requests: {cpu: 100m, memory: 256Mi}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            - {name: permissions, mountPath: /permissions, readOnly: true}
            - {name: passwords, mountPath: /run/secrets/rabbitmq, readOnly: true}
            - {name: second-passwords, mountPath: /run/secrets/second, readOnly: true}
            - {name: cookie, mountPath: /run/secrets/cookie, readOnly: true}
      volumes:
        - name: tmp
          emptyDir: {medium: Memory, sizeLimit: 64Mi}
        - name: permissions
          configMap:
            name: punctual-permissions
            items: [{key: rabbitmq.sh, path: rabbitmq.sh}]
        - name: passwords
          secret: {secretName: punctual-rabbitmq-passwords, defaultMode: 0440}
        - name: second-passwords
          secret: {secretName: punctual-second-passwords, defaultMode: 0440}
        - name: cookie
          secret: {secretName: punctual-rabbitmq-erlang-cookie, defaultMode: 0440}
