{{- if lt (int .Values.replicas) (int .Values.founders) }}
{{- fail "replicas is below founders: raise it, or lower founders if this is a new installation" }}
{{- end }}
{{- $scheme := ternary "HTTP" "HTTPS" (empty .Values.tlsSecret) }}
{{- $repository := required "set image.repository to where you have pushed the image from packaging/build" .Values.image.repository -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "dkvs.name" . }}
  labels: {{- include "dkvs.labels" . | nindent 4 }}
spec:
  serviceName: {{ include "dkvs.name" . }}-servers
  replicas: {{ .Values.replicas }}
  # The founders need each other to start. With this policy, many versions of Kubernetes ignore minReadySeconds in an
  # update, so the readiness probe does the waiting.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "dkvs.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "dkvs.labels" . | nindent 8 }}
      annotations:
        checksum/settings: {{ include "dkvs.settings" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        fsGroup: 65534
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: {{ include "dkvs.selector" . | fromYaml | toJson }} }
      affinity:
        podAntiAffinity:
          {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "dkvs.selector" . | fromYaml)) }}
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: {{ list $term | toJson }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: {{ list (dict "weight" 100 "podAffinityTerm" $term) | toJson }}
          {{- end }}
      containers:
        - name: dkvs
          image: "{{ $repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: DKVS_ADVERTISE
              value: $(POD_NAME).{{ include "dkvs.domain" . }}:1234
            # For `kubectl exec POD -- dkvs-client ...`.
            - { name: DKVS_CREDENTIAL_FILE, value: /key/cluster.key }
          ports:
            - { name: dkvs-tcp, containerPort: 1234, protocol: TCP }
            - { name: dkvs-udp, containerPort: 1234, protocol: UDP }
            - { name: redis, containerPort: 6379 }
            - { name: http, containerPort: 8080 }
          # A start may wait for the cluster, or migrate the data. This allows it six hours.
          startupProbe:
            httpGet: { path: /health, port: http, scheme: {{ $scheme }} }
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 4320
          # The server takes 10 seconds to decide that it hangs.
          livenessProbe:
            httpGet: { path: /health, port: http, scheme: {{ $scheme }} }
            periodSeconds: 15
            timeoutSeconds: 15
          # In an update, the other servers get 10 seconds to find this one before the next one stops. That
          # also waits until this one has pulled the bundles and large collections that it has missed.
          readinessProbe:
            httpGet: { path: "/ready?filled", port: http, scheme: {{ $scheme }} }
            initialDelaySeconds: 10
            successThreshold: 3
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: settings, mountPath: /etc/dkvs, readOnly: true }
            - { name: key, mountPath: /key, readOnly: true }
            {{- if .Values.tlsSecret }}
            - { name: tls, mountPath: /tls, readOnly: true }
            {{- end }}
      volumes:
        - name: settings
          configMap: { name: {{ include "dkvs.name" . }} }
        # 288 is the mode 0440. The server refuses a key that everybody can read.
        - name: key
          secret: { secretName: {{ .Values.keySecret | quote }}, defaultMode: 288 }
        {{- with .Values.tlsSecret }}
        - name: tls
          secret: { secretName: {{ quote . }}, defaultMode: 288 }
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
