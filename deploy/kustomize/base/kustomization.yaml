# The objects that the Helm chart renders with insecure=true, for use without Helm:
#
#   kubectl apply --kustomize deploy/kustomize/base
#
# These nodes run without TLS. ALLUVIUM_INSECURE in statefulset.yaml declares the network trusted,
# and network.yaml restricts access to the pods.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
labels:
  - pairs:
      app.kubernetes.io/name: alluvium
      app.kubernetes.io/instance: alluvium
    includeSelectors: true
resources:
  - account.yaml
  - disruption.yaml
  - network.yaml
  - services.yaml
  - statefulset.yaml
# No public registry has the image. Push it to your own, and add that name here as `newName`.
images:
  - name: alluvium
    newTag: 0.2.0
