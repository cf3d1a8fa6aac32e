# An application that reads its configuration from files. See docs/guide/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

resources:
  - deployment.yaml

secretGenerator:
  - name: app-watchcast
    files:
      - secrets/password

images:
  - name: watchcast
    newName: registry.example.com/watchcast
    newTag: latest
