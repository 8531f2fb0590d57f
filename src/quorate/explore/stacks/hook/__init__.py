"""The folder that is put on the PYTHONPATH of the apps. It must contain no other module than the hook."""
