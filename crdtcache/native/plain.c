/* The type `Plain`: the encoder and the decoder as Python calls them. */
#include "plain.h"

static PyObject *plain_new(PyTypeObject *type, PyObject *arguments, PyObject *keywords)
{
    PyTypeObject *packed;
    unsigned char format;
    if (!PyArg_ParseTuple(arguments, "O!b:Plain", &PyType_Type, &packed, &format))
        return NULL;
    if (!PyType_IsSubtype(packed, &PyBytes_Type))
        return PyErr_Format(PyExc_TypeError, "%s is no subclass of bytes", packed->tp_name);
    Plain *plain = (Plain *)type->tp_alloc(type, 0);
    if (plain != NULL) {
        plain->packed = (PyTypeObject *)Py_NewRef(packed);
        plain->format = format;
    }
    return (PyObject *)plain;
}

static void plain_free(PyObject *self)
{
    Plain *plain = (Plain *)self;
    for (int i = 0; i < PLAIN_NAMES; i++)
        Py_XDECREF(plain->names[i]);
    Py_DECREF(plain->packed);
    Py_TYPE(self)->tp_free(self);
}

static PyObject *or_declined(PyObject *result)
{
    return result != NULL || PyErr_Occurred() ? result : Py_NewRef(Py_NotImplemented);
}

static PyObject *decode(PyObject *self, PyObject *packed)
{
    return or_declined(PyBytes_Check(packed) ? plain_decode((Plain *)self, packed) : NULL);
}

static PyObject *encode(PyObject *self, PyObject *const *arguments, Py_ssize_t count)
{
    if (count != 2)
        return PyErr_Format(PyExc_TypeError, "encode() takes a value and a limit");
    Py_ssize_t limit = arguments[1] == Py_None ? PY_SSIZE_T_MAX : PyNumber_AsSsize_t(arguments[1], NULL);
    return limit == -1 && PyErr_Occurred() ? NULL : or_declined(plain_encode((Plain *)self, arguments[0], limit));
}

PyTypeObject PlainType = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "crdtcache.native.Plain",
    .tp_doc = "Plain(packed, format): encodes and decodes plain containers, and returns NotImplemented for all else.",
    .tp_basicsize = sizeof(Plain),
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_new = plain_new,
    .tp_dealloc = plain_free,
    .tp_methods = (PyMethodDef[]){{"decode", decode, METH_O},
                                  {"encode", (PyCFunction)(void (*)(void))encode, METH_FASTCALL}, {NULL}},
};
