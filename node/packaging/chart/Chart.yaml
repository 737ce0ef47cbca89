apiVersion: v2
name: driftless
description: One hub or one edge of a Driftless fleet
version: 0.1.0
appVersion: 0.1.0
