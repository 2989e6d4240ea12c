apiVersion: v2
name: braid
description: A Braid cluster over three zones, with workers, gateways and the web console
version: 0.3.0
appVersion: 0.3.0
kubeVersion: ">=1.34.0-0"
