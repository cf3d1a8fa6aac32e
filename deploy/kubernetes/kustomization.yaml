# A three-node cluster. Create the files in secrets/ first: see docs/guide/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

resources:
  - services.yaml
  - statefulset.yaml
  - disruption-budget.yaml

secretGenerator:
  - name: watchcast
    files:
      - secrets/cluster-secret
      - secrets/http-token
      - secrets/users.conf

# Nodes reload these files, so a changed Secret needs no new name and no restart.
generatorOptions:
  disableNameSuffixHash: true

# No image is published. Build one, push it to your registry, and name it here.
images:
  - name: watchcast
    newName: registry.example.com/watchcast
    newTag: latest
