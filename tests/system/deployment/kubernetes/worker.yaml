# An application that mounts the CA certificate and its token as docs/operate/kubernetes.md describes.
apiVersion: v1
kind: Pod
metadata: {name: worker}
spec:
  restartPolicy: Never
  securityContext:
    runAsNonRoot: true
    runAsUser: 1000
    fsGroup: 1000
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: worker
      image: localhost/base
      imagePullPolicy: Never
      command: [python3, /worker/worker.py]
      securityContext:
        allowPrivilegeEscalation: false
        capabilities: {drop: [ALL]}
      env:
        - {name: PYTHONPATH, value: /python}
        - {name: HIGHWATER_URL, value: "https://ids.prod.svc:7101"}
        - {name: HIGHWATER_CA_CERT, value: /tls/ca.crt}
        - {name: HIGHWATER_TOKEN_FILE, value: /auth/token}
      volumeMounts:
        - {name: worker, mountPath: /worker}
        - {name: client, mountPath: /python/highwater}
        - {name: tls, mountPath: /tls}
        - {name: auth, mountPath: /auth}
  volumes:
    - {name: worker, configMap: {name: worker}}
    - {name: client, configMap: {name: client}}
    - {name: tls, secret: {secretName: ids-tls, items: [{key: ca.crt, path: ca.crt}]}}
    - {name: auth, secret: {secretName: web-ids, defaultMode: 0440}}
