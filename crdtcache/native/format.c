/* The type `Format`: the encoder and the decoder as Python calls them. */
#include "format.h"

static PyObject *format_new(PyTypeObject *type, PyObject *arguments, PyObject *keywords)
{
    static char *names[] = {"packed", "extension", "decimal", "uuid", "error", "substitute", "zone_bytes", "readers",
                            "writers", "classes", "layouts", "data_only", "uuid_int", "uuid_is_safe",
                            "unknown_safety", "has_atoms", NULL};
    if (PyTuple_GET_SIZE(arguments) > 0)
        return PyErr_Format(PyExc_TypeError, "Format() takes keyword arguments only");
    Format *format = atoms_load() == 0 ? (Format *)type->tp_alloc(type, 0) : NULL;
    if (format == NULL)
        return NULL;
    bool is_made = PyArg_ParseTupleAndKeywords(
        arguments, keywords, "O!O!O!O!OOOO!O!O!O!O!OOOp:Format", names, &PyType_Type, &format->packed, &PyType_Type,
        &format->extension, &PyType_Type, &format->decimal, &PyType_Type, &format->uuid, &format->error,
        &format->substitute, &format->zone_bytes, &PyDict_Type, &format->readers, &PyDict_Type, &format->writers,
        &PyDict_Type, &format->classes, &PyDict_Type, &format->layouts, &PyContextVar_Type, &format->data_only,
        &format->uuid_int, &format->uuid_is_safe, &format->unknown_safety, &format->has_atoms);
    if (is_made && format->has_atoms
        && !(Py_IS_TYPE(format->uuid_int, &PyMemberDescr_Type) && Py_IS_TYPE(format->uuid_is_safe, &PyMemberDescr_Type)))
        is_made = PyErr_BadArgument();
    if (is_made && !(PyType_IsSubtype(format->packed, &PyBytes_Type) && PyType_IsSubtype(format->extension, &PyTuple_Type)))
        is_made = PyErr_BadArgument();
    if (!is_made || (format->arguments = PyDict_Copy(keywords)) == NULL)
        Py_CLEAR(format);
    return (PyObject *)format;
}

static void format_free(Format *format)
{
    for (int i = 0; i < NAMES; i++)
        Py_XDECREF(format->names[i]);
    Py_XDECREF(format->arguments);
    Py_TYPE(format)->tp_free(format);
}

PyObject *call_reader(Format *format, int code, PyObject *argument)
{
    PyObject *number = PyLong_FromLong(code);
    PyObject *reader = number != NULL ? Py_XNewRef(PyDict_GetItemWithError(format->readers, number)) : NULL;
    PyObject *value = reader != NULL ? PyObject_CallOneArg(reader, argument) : NULL;
    Py_XDECREF(number);
    Py_XDECREF(reader);
    return value;
}

static PyObject *or_declined(PyObject *result)
{
    return result != NULL || PyErr_Occurred() ? result : Py_NewRef(Py_NotImplemented);
}

static PyObject *decode(PyObject *self, PyObject *packed)
{
    return or_declined(PyBytes_Check(packed) ? format_decode((Format *)self, packed) : NULL);
}

static PyObject *encode(PyObject *self, PyObject *const *arguments, Py_ssize_t count)
{
    if (count != 2)
        return PyErr_Format(PyExc_TypeError, "encode() takes a value and a limit");
    Py_ssize_t limit = arguments[1] == Py_None ? PY_SSIZE_T_MAX : PyNumber_AsSsize_t(arguments[1], NULL);
    if (limit == -1 && PyErr_Occurred())
        return NULL;
    bool keeps_classes = true;
    PyObject *packed = format_encode((Format *)self, arguments[0], limit, &keeps_classes);
    if (packed != NULL)
        Py_SETREF(packed, PyTuple_Pack(2, packed, keeps_classes ? Py_True : Py_False));
    return or_declined(packed);
}

PyTypeObject FormatType = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "crdtcache.native.Format",
    .tp_doc = "Encodes and decodes values. Both methods return NotImplemented for a value that they leave to Python.",
    .tp_basicsize = sizeof(Format),
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_new = format_new,
    .tp_dealloc = (destructor)format_free,
    .tp_methods = (PyMethodDef[]){{"decode", decode, METH_O},
                                  {"encode", (PyCFunction)(void (*)(void))encode, METH_FASTCALL}, {NULL}},
};
