# A three-node cluster. docs/kubernetes.md explains the image and the secret that it needs.
apiVersion: v1
kind: Service
metadata:
  name: qserver-nodes
spec:
  clusterIP: None
  # No node is ready without a leader, and electing one needs the nodes' DNS names.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: qserver}
  ports:
    - {name: cluster, port: 7001}
---
apiVersion: v1
kind: Service
metadata:
  name: qserver
spec:
  selector: {app.kubernetes.io/name: qserver}
  ports:
    - {name: memcached, port: 11211}
    - {name: http, port: 1978}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: qserver
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: qserver}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: qserver
spec:
  serviceName: qserver-nodes
  replicas: 3
  # The first pod cannot become ready alone.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: qserver}
  template:
    metadata:
      labels: {app.kubernetes.io/name: qserver}
    spec:
      # The Service named qserver would add QSERVER_… variables.
      enableServiceLinks: false
      automountServiceAccountToken: false
      # At least the preStop pause plus -drain plus 15 seconds.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: qserver}
      containers:
        - name: qserver
          image: qserver:local
          args:
            - -cluster=qserver-0.qserver-nodes:7001,qserver-1.qserver-nodes:7001,qserver-2.qserver-nodes:7001
            - -cluster-listen=$(POD_NAME).qserver-nodes:7001
            - -cluster-secret-file=/etc/qserver/secrets/cluster-secret
            - -auth-file=/etc/qserver/secrets/users
            - -admin-hosts=qserver,qserver.$(NAMESPACE),qserver.$(NAMESPACE).svc,qserver.$(NAMESPACE).svc.cluster.local
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # Authenticates subcommands under kubectl exec.
            - name: QSERVER_REPL_SECRET_FILE
              value: /etc/qserver/secrets/cluster-secret
          ports:
            - {name: memcached, containerPort: 11211}
            - {name: http, containerPort: 1978}
            - {name: cluster, containerPort: 7001}
          # /healthz responds during recovery and without a leader, so neither causes a restart.
          livenessProbe:
            httpGet: {path: /healthz, port: http, httpHeaders: [{name: Host, value: localhost}]}
            timeoutSeconds: 5
            failureThreshold: 6
          # Rolling updates and the disruption budget wait for this probe. A follower passes once it has caught up. The leader passes
          # even with a full disk, so that workers can drain it.
          readinessProbe:
            httpGet: {path: "/readyz?for=restart", port: http, httpHeaders: [{name: Host, value: localhost}]}
            periodSeconds: 2
            # The server responds within twice -cluster-timeout plus 1.5 seconds.
            timeoutSeconds: 5
          # The node keeps accepting connections until the Service has stopped sending them. The image has no sleep program;
          # this action needs Kubernetes 1.30.
          lifecycle:
            preStop:
              sleep: {seconds: 5}
          resources:
            requests: {cpu: 500m, memory: 512Mi}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/qserver}
            - {name: secrets, mountPath: /etc/qserver/secrets, readOnly: true}
      volumes:
        - name: secrets
          secret: {secretName: qserver, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
