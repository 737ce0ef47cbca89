apiVersion: v2
name: driftless
description: One hub or one edge of a Driftless fleet
version: 0.3.0
appVersion: 0.3.0
