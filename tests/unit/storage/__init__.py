"""Tests of the disk: real files, damaged in every way."""
